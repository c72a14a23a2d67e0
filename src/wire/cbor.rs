//! The numbers that RFC 8949 assigns to the first byte of a CBOR item.

/// Its upper three bits.
pub(crate) mod major {
    pub(crate) const UNSIGNED: u8 = 0;
    pub(crate) const NEGATIVE: u8 = 1;
    pub(crate) const BYTES: u8 = 2;
    pub(crate) const STRING: u8 = 3;
    pub(crate) const ARRAY: u8 = 4;
    pub(crate) const MAP: u8 = 5;
    pub(crate) const TAG: u8 = 6;
    pub(crate) const SIMPLE: u8 = 7;
}

pub(crate) mod marker {
    /// The lower five bits of an item of indefinite length, which `BREAK` ends.
    pub(crate) const START: u8 = 0x1f;
    pub(crate) const FALSE: u8 = 0xf4;
    pub(crate) const TRUE: u8 = 0xf5;
    pub(crate) const F16: u8 = 0xf9;
    pub(crate) const F32: u8 = 0xfa;
    pub(crate) const F64: u8 = 0xfb;
    pub(crate) const BREAK: u8 = 0xff;
}
