//! The guide's table of type changes, with each type plain and where serde buffers it.

use super::*;

types! {
    struct Plain<T> { value: T }
    struct Flattened<T> { #[serde(flatten)] inner: Plain<T> }
    #[serde(tag = "type")]
    enum Internal<T> { A { value: T } }
    #[serde(tag = "type", content = "content")]
    enum Adjacent<T> { A { value: T } }
    #[serde(untagged)]
    enum Untagged<T> { A { value: T } }
}

/// What a `T` on the other node makes of `value`: in the plain types, and in those that serde buffers.
#[track_caller]
fn received<T: DeserializeOwned + PartialEq + Debug>(value: impl Serialize) -> [Option<T>; 2] {
    let value = &value;
    let plain = convert(&Plain { value }).ok().map(|Plain { value }| value);
    assert_eq!(convert(&Adjacent::A { value }).ok().map(|Adjacent::A { value }| value), plain);
    let flattened = convert(&Flattened { inner: Plain { value } });
    let buffered = flattened.ok().map(|Flattened { inner }| inner.value);
    assert_eq!(convert(&Internal::A { value }).ok().map(|Internal::A { value }| value), buffered);
    assert_eq!(convert(&Untagged::A { value }).ok().map(|Untagged::A { value }| value), buffered);
    [plain, buffered]
}

#[track_caller]
fn becomes<T: DeserializeOwned + PartialEq + Debug>(value: impl Serialize, expected: T) {
    assert_eq!(received::<T>(value).each_ref().map(Option::as_ref), [Some(&expected); 2]);
}

#[track_caller]
fn is_refused<T: DeserializeOwned + PartialEq + Debug>(value: impl Serialize) {
    assert_eq!(received::<T>(value), [None, None]);
}

#[test]
fn added_field() {
    types! {
        struct V1 { a: u8 }
        struct V2 { a: u8, b: Option<u8>, #[serde(default)] c: Vec<u8> }
        struct Empty {}
        enum Op1 { Ping {} }
        enum Op2 { Ping { load: Option<u8> } }
    }
    becomes(V1 { a: 1 }, V2 { a: 1, b: None, c: vec![] });
    becomes(V2 { a: 1, b: Some(2), c: vec![3; 20] }, V1 { a: 1 });
    becomes(Empty {}, Grown { ttl: None });
    becomes(Grown { ttl: Some(1) }, Empty {});
    becomes(Op1::Ping {}, Op2::Ping { load: None });
    becomes(Op2::Ping { load: Some(1) }, Op1::Ping {});
}

#[test]
fn reordered_fields_and_variants() {
    types! {
        enum V1 { A { x: u8, y: u8 }, B }
        enum V2 { B, A { y: u8, x: u8 } }
    }
    becomes([V1::A { x: 1, y: 2 }, V1::B], [V2::A { x: 1, y: 2 }, V2::B]);
    becomes([V2::A { x: 1, y: 2 }, V2::B], [V1::A { x: 1, y: 2 }, V1::B]);
}

#[test]
fn inserted_variant() {
    types! {
        enum V1 { B(u8) }
        enum V2 { A(u8), B(u8), C }
    }
    becomes(V1::B(1), V2::B(1));
    becomes(V2::B(1), V1::B(1));
    is_refused::<V1>(V2::A(1));
    is_refused::<V1>(V2::C);
}

#[test]
fn widened_integer() {
    becomes(255_u8, 255_u64);
    becomes(255_u64, 255_u8);
    becomes(-1_i64, -1_i8);
    is_refused::<u8>(256_u64);
    is_refused::<Option<u8>>(-1_i16);
    is_refused::<u64>(u128::MAX);
    assert_eq!(received(1_u64), [Some(1_u128), None]);
}

#[test]
fn wide_integer_arrives_or_is_refused_in_any_wrapper() {
    types! {
        struct Amount(Option<u128>);
        struct Debt(Option<i128>);
        struct Balance(Option<Amount>);
        struct Marker(());
        struct Options { limit: Option<u8> }
        struct Wrapped(Options);
    }
    let wide = 1_u128 << 64;
    assert_eq!(received(Amount(Some(wide))), [Some(Amount(Some(wide))), None]);
    assert_eq!(received(Debt(Some(i128::MIN))), [Some(Debt(Some(i128::MIN))), None]);
    let balance = || vec![Balance(Some(Amount(Some(wide))))];
    assert_eq!(received(balance()), [Some(balance()), None]);
    is_refused::<Marker>(wide);
    is_refused::<Wrapped>(wide);
}

#[test]
fn renamed_or_removed_field() {
    types! {
        struct V1 { a: u8, b: u8 }
        struct Renamed { a: u8, c: u8 }
        struct Removed { a: u8 }
    }
    is_refused::<Renamed>(V1 { a: 1, b: 2 });
    is_refused::<V1>(Renamed { a: 1, c: 2 });
    is_refused::<V1>(Removed { a: 1 });
    becomes(V1 { a: 1, b: 2 }, Removed { a: 1 });
}

#[test]
fn tuple_of_another_length() {
    is_refused::<(u8, u8)>((1, 2, 3));
    is_refused::<(u8, u8, u8)>((1, 2));
}

#[test]
fn unit_gains_a_field_only_where_unbuffered() {
    assert_eq!(received(Before::Ping), [Some(After::Ping { load: 0 }), None]);
    assert_eq!(received(After::Ping { load: 1 }), [Some(Before::Ping), None]);
    assert_eq!(received(Unit), [Some(Grown { ttl: None }), None]);
    assert_eq!(received(Grown { ttl: Some(1) }), [Some(Unit), None]);
}

#[test]
fn variants_of_tagged_enums() {
    macro_rules! check {
        ($($tagging:tt)*) => {{
            types! {
                #[serde($($tagging)*)]
                enum V1 { B {} }
                #[serde($($tagging)*)]
                enum V2 { A {}, B { load: Option<u8> } }
            }
            becomes(V1::B {}, V2::B { load: None });
            becomes(V2::B { load: Some(1) }, V1::B {});
            is_refused::<V1>(V2::A {});
        }};
    }
    check!(tag = "type");
    check!(tag = "type", content = "content");
    types! {
        #[serde(tag = "type", content = "content")]
        enum Bare { B }
        #[serde(tag = "type", content = "content")]
        enum Grown { B { load: Option<u8> } }
    }
    is_refused::<Bare>(Grown::B { load: Some(1) });
    is_refused::<Grown>(Bare::B);
}

/// serde discards these errors before any format sees them.
#[test]
fn hidden_errors_and_their_safe_forms() {
    types! {
        struct Hiding<T> { #[serde(flatten)] inner: Option<Plain<T>> }
        struct Safe<T> { inner: Option<Plain<T>> }
        #[serde(untagged)]
        enum Guessed<T> { Number { value: T }, Other {} }
    }
    assert_eq!(
        convert(&Hiding { inner: Some(Plain { value: 256 }) }),
        Ok(Hiding::<u8> { inner: None })
    );
    is_refused::<Safe<u8>>(Safe { inner: Some(Plain { value: 256 }) });
    is_refused::<Safe<Op>>(Safe { inner: Some(Plain { value: After::Get }) });
    assert_eq!(convert(&Guessed::Number { value: 256 }), Ok(Guessed::<u8>::Other {}));
    assert_eq!(received(0.1_f64), [None, Some(0.1_f32)]);
    assert_eq!(received(u64::MAX - 1), [None, Some(u64::MAX as f64)]);
    assert_eq!(received((1,)), [None, Some(Plain { value: 1 })]);
}

#[test]
fn changes_that_only_buffers_refuse() {
    types! {
        enum V1 { #[serde(other)] Other }
        enum V2 { A(u8) }
    }
    assert_eq!(received(V2::A(1)), [Some(V1::Other), None]);
    assert_eq!(received(serde_bytes::Bytes::new(&[1])), [Some(vec![1_u8]), None]);
}

#[test]
fn lists_have_128_levels() {
    #[track_caller]
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(
        end: fn() -> T,
        link: fn(T) -> T,
    ) {
        let list = |levels| (0..levels).fold(end(), |list, _| link(list));
        survives(list(128));
        refused::<T>(list(129), "nested more than 128");
    }
    types! {
        struct Link(Option<Box<Node>>);
        struct Node { next: Link }
        enum List { Nil, Tuple(u8, Box<List>), Struct { next: Box<List> }, Newtype(Box<List>) }
    }
    check(|| Link(None), |next| Link(Some(Node { next }.into())));
    check(|| None, |next| Some(Box::new(Chain(next, 1))));
    check(|| List::Nil, |next| List::Tuple(1, next.into()));
    check(|| List::Nil, |next| List::Struct { next: next.into() });
    check(|| List::Nil, |next| List::Newtype(next.into()));
    check(|| json!(1), |next| json!([next]));
}
