//! Estimates how much memory a value takes while it is decoded.

use super::Error;

pub(super) struct Memory {
    /// The bytes of the value's collections, strings and boxes so far.
    used: usize,
    /// The part of `used` that is in serde's [buffers](is_buffer).
    buffered: usize,
    limit: usize,
}

/// For how many elements a collection allocates when it gets its next one, and each later one.
pub(super) struct Slots {
    next: usize,
    later: usize,
    /// Whether the collection is a [buffer](is_buffer).
    buffer: bool,
}

/// What was buffered before an element. `None` within a buffer, which outlives its elements.
pub(super) struct Scope(Option<usize>);

impl Slots {
    /// The fields of a struct or tuple lie within it.
    pub(super) const NONE: Self = Self { next: 0, later: 0, buffer: false };
    /// A `Vec` that is not given its length begins with 4 elements.
    pub(super) const VEC: Self = Self { next: 4, later: 1, buffer: false };
    /// A `BTreeMap` allocates nodes of 11 entries, and fills about half of each. Hash maps take no more.
    pub(super) const MAP: Self = Self { next: 11, later: 2, buffer: false };

    #[inline]
    pub(super) fn advance(&mut self) {
        self.next = self.later;
    }
}

impl Memory {
    #[inline]
    pub(super) fn new(limit: usize) -> Self {
        Self { used: 0, buffered: 0, limit }
    }

    #[inline]
    pub(super) fn allocate(&mut self, bytes: usize) -> Result<(), Error> {
        self.used = self.used.saturating_add(bytes);
        if self.used > self.limit { Err(self.exceeded()) } else { Ok(()) }
    }

    #[cold]
    fn exceeded(&self) -> Error {
        Error::new(format_args!("it takes more than {} MiB of memory", self.limit >> 20))
    }

    /// Counts an element, key or value of the type `T`, before it is decoded.
    #[inline]
    pub(super) fn begin<T>(&mut self, slots: &mut Slots) -> Result<Scope, Error> {
        slots.buffer |= slots.next > 0 && is_buffer::<T>();
        if slots.buffer {
            self.allocate(size_of::<T>())?;
            self.buffered += size_of::<T>();
            return Ok(Scope(None));
        }
        self.allocate(slots.next * size_of::<T>())?;
        Ok(Scope(Some(self.buffered)))
    }

    /// The same for a field, which lies within its struct.
    #[inline]
    pub(super) fn begin_field(&self) -> Scope {
        Scope(Some(self.buffered))
    }

    /// The element's buffers are freed. An eighth stands for what was made of them.
    #[inline]
    pub(super) fn end(&mut self, Scope(before): Scope) {
        if let Some(before) = before.filter(|before| *before != self.buffered) {
            self.used -= (std::mem::replace(&mut self.buffered, before) - before) / 8 * 7;
        }
    }
}

/// serde reads tagged and untagged enums and flattened structs into a temporary buffer first. Only the names of its
/// private element types show that. If they change, such values merely reach the limit sooner.
#[inline]
pub(super) fn is_buffer<T>() -> bool {
    let name = bare_name::<T>();
    is_derived_field::<T>() || name.ends_with("Content") && name.starts_with("serde")
}

/// Whether `T` is the key of a struct that derives `Deserialize`.
#[inline(always)]
pub(super) fn is_derived_field<T>() -> bool {
    bare_name::<T>().ends_with("::__Field")
}

#[inline(always)]
fn bare_name<T>() -> &'static str {
    let name = std::any::type_name::<T>();
    name.strip_suffix("<'_>").unwrap_or(name)
}
