//! A zero-copy reader for the protobuf wire format.

use super::DecodeError;

/// The raw wire value of a field.
#[derive(Debug, Clone, Copy)]
pub(super) enum WireValue<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
}

impl<'a> WireValue<'a> {
    fn wire_type(self) -> u8 {
        match self {
            WireValue::Varint(_) => 0,
            WireValue::Fixed64(_) => 1,
            WireValue::Bytes(_) => 2,
            WireValue::Fixed32(_) => 5,
        }
    }

    pub(super) fn into_bytes(self, number: u32) -> Result<&'a [u8], DecodeError> {
        match self {
            WireValue::Bytes(bytes) => Ok(bytes),
            other => Err(DecodeError::WireType(number, other.wire_type())),
        }
    }

    pub(super) fn into_str(self, number: u32) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.into_bytes(number)?).map_err(|_| DecodeError::InvalidUtf8(number))
    }

    pub(super) fn into_varint(self, number: u32) -> Result<u64, DecodeError> {
        match self {
            WireValue::Varint(value) => Ok(value),
            other => Err(DecodeError::WireType(number, other.wire_type())),
        }
    }

    /// Negative numbers are sign-extended to ten bytes on the wire.
    pub(super) fn into_signed(self, number: u32) -> Result<i64, DecodeError> {
        self.into_varint(number).map(u64::cast_signed)
    }

    pub(super) fn into_double(self, number: u32) -> Result<f64, DecodeError> {
        match self {
            WireValue::Fixed64(bits) => Ok(f64::from_bits(bits)),
            WireValue::Fixed32(bits) => Ok(f32::from_bits(bits).into()),
            other => Err(DecodeError::WireType(number, other.wire_type())),
        }
    }
}

pub(super) struct WireReader<'a> {
    rest: &'a [u8],
}

impl<'a> WireReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        WireReader { rest: bytes }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next field, or `None` at the end. Groups (wire types 3 and 4) are unused in
    /// Kubernetes and rejected.
    pub(super) fn read_field(&mut self) -> Result<Option<(u32, WireValue<'a>)>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let key = self.read_varint()?;
        let wire_type = (key & 7) as u8;
        let number = u32::try_from(key >> 3).map_err(|_| DecodeError::VarintOverflow)?;
        let value = match wire_type {
            0 => WireValue::Varint(self.read_varint()?),
            1 => WireValue::Fixed64(u64::from_le_bytes(self.read_array()?)),
            2 => {
                let length =
                    usize::try_from(self.read_varint()?).map_err(|_| DecodeError::Truncated)?;
                WireValue::Bytes(self.take(length)?)
            }
            5 => WireValue::Fixed32(u32::from_le_bytes(self.read_array()?)),
            other => return Err(DecodeError::WireType(number, other)),
        };
        Ok(Some((number, value)))
    }

    pub(super) fn read_varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            let bits = u64::from(byte & 0x7f);
            // The tenth byte holds only one bit.
            if shift == 63 && bits > 1 {
                return Err(DecodeError::VarintOverflow);
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::VarintOverflow)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N)?.try_into().map_err(|_| DecodeError::Truncated)
    }
}
