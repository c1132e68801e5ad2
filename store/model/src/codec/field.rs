//! Conversion of fields between the model and the messages, and the macros that apply it to each field of a type.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use super::error::{CodecError, FieldError, Invalid};
use crate::encryption::TunnelKey;
use crate::hash::TokenHash;
use crate::id::{ClusterId, Mac, NodeId, TokenId, Vni};
use crate::log_index::LogIndex;
use crate::object::Labels;
use crate::policy::{Target, Traffic};
use crate::port::Port;
use crate::rejection::Reason;
use crate::selector::Term;
use crate::time::{Timestamp, millis};

/// A value of the model that a message holds as a `W`.
pub(crate) trait Field<W>: Sized {
    /// `Infallible` if each `W` is valid.
    type Error: FieldError;

    fn encode(&self) -> W;

    fn decode(wire: W) -> Result<Self, Self::Error>;
}

/// Decodes the field `field` of the message `what`.
pub(crate) fn decode<T: Field<W>, W>(what: &'static str, field: &'static str, wire: W) -> Result<T, CodecError> {
    T::decode(wire).map_err(|error| error.at(what, field))
}

/// Implements [`Field`] for types, with an expression for each direction.
macro_rules! field {
    ($($type:ty),+ as $wire:ty, $error:ty, |$value:ident| $encode:expr, |$given:pat_param| $decode:expr) => {$(
        impl $crate::codec::field::Field<$wire> for $type {
            type Error = $error;

            fn encode(&self) -> $wire {
                let $value = self;
                $encode
            }

            fn decode($given: $wire) -> Result<Self, $error> {
                $decode
            }
        }
    )+};
}

/// Converts a struct to a message and back: `message!(Admin = v1::Admin, "admin" { id, until: until_ms })`.
///
/// The list has the struct's fields, each with the message's field if the names differ. Fields without a counterpart
/// follow as expressions, after `encode` and `decode`. Without the text for errors, no field may be fallible. A field
/// that is left out on either side is a compile error.
///
/// The state's hash covers the encoded bytes. A new field must therefore encode to nothing by default.
macro_rules! message {
    ($type:ident = $message:path, $what:literal { $($fields:tt)* }) => {
        message!($type = $message, $what { $($fields)* } encode |_value| {} decode |_wire| {});
    };
    (
        $type:ident = $message:path, $what:literal { $($field:ident $(: $other:ident)?),* }
        encode |$value:ident| { $($encoded:tt)* } decode |$wire:ident| { $($decoded:tt)* }
    ) => {
        impl TryFrom<$message> for $type {
            type Error = $crate::codec::CodecError;

            fn try_from($wire: $message) -> Result<Self, Self::Error> {
                let $message { $($($other:)? $field,)* .. } = $wire;
                $(let $field = $crate::codec::field::decode($what, stringify!($field), $field)?;)*
                Ok(Self { $($field,)* $($decoded)* })
            }
        }
        message!(@encode $type = $message { $($field $(: $other)?),* } |$value| { $($encoded)* });
    };
    ($type:ident = $message:path { $($field:ident $(: $other:ident)?),* }) => {
        impl From<$message> for $type {
            fn from(wire: $message) -> Self {
                let $message { $($($other:)? $field),* } = wire;
                $(let Ok($field) = $crate::codec::field::Field::decode($field);)*
                Self { $($field),* }
            }
        }
        message!(@encode $type = $message { $($field $(: $other)?),* } |_value| {});
    };
    (
        @encode $type:ident = $message:path { $($field:ident $(: $other:ident)?),* } |$value:ident| { $($more:tt)* }
    ) => {
        impl From<&$type> for $message {
            fn from($value: &$type) -> Self {
                $(let $field = $crate::codec::field::Field::encode(&$value.$field);)*
                Self { $($($other:)? $field,)* $($more)* }
            }
        }
        $crate::codec::field::field!(
            $type as $message, <Self as TryFrom<$message>>::Error, |value| value.into(), |wire| wire.try_into()
        );
        // A nested message is required, unless the model has an `Option` too.
        $crate::codec::field::field!(
            $type as Option<$message>, Option<<Self as TryFrom<$message>>::Error>,
            |value| Some(value.into()), |wire| wire.ok_or(None)?.try_into().map_err(Some)
        );
    };
}

/// Converts an enum to the enum of the messages and back. The text describes the valid values in an error.
macro_rules! enumeration {
    ($type:ident = v1::$wire:ident, $expected:literal { $($variant:ident = $other:ident),* }) => {
        impl From<$type> for v1::$wire {
            fn from(value: $type) -> Self {
                match value { $($type::$variant => Self::$other),* }
            }
        }
        $crate::codec::field::field!(
            $type as i32, $crate::codec::error::Invalid, |value| v1::$wire::from(*value).into(), |number| {
                $(if number == i32::from(v1::$wire::$other) { return Ok(Self::$variant) })*
                Err($crate::codec::error::Invalid::new(number, $expected))
            }
        );
    };
    ($type:ident = v1::$wire:ident, $expected:literal { $($variant:ident),* }) => {
        enumeration!($type = v1::$wire, $expected { $($variant = $variant),* });
    };
}

pub(crate) use {enumeration, field, message};

macro_rules! unchanged {
    ($($type:ty),*) => { $(field!($type as $type, Infallible, |value| value.clone(), |wire| Ok(wire));)* };
}

macro_rules! as_text {
    ($($type:ty: $expected:literal,)*) => {$(
        field!($type as String, Invalid, |value| value.to_string(), |text| {
            text.parse().map_err(|_| Invalid::new(text, $expected))
        });
    )*};
}

/// An absent value is 0 or empty.
macro_rules! zero_is_none {
    ($($wire:ty),*) => {$(
        impl<T: Field<$wire>> Field<$wire> for Option<T> {
            type Error = T::Error;

            fn encode(&self) -> $wire {
                self.as_ref().map(T::encode).unwrap_or_default()
            }

            fn decode(wire: $wire) -> Result<Self, T::Error> {
                (wire != <$wire>::default()).then(|| T::decode(wire)).transpose()
            }
        }
    )*};
}

unchanged!(String, bool, u32, u64, i64, Labels);
zero_is_none!(String, i32, u32, u64, Vec<u8>);
as_text! {
    ClusterId: "32 hexadecimal digits",
    IpAddr: "an IP address",
    IpNet: "a prefix such as 10.0.0.0/24",
    Ipv4Net: "an IPv4 prefix such as 10.0.0.0/8",
    Ipv6Net: "an IPv6 prefix",
    Mac: "a MAC address",
    Port: "a port such as 443/tcp",
    Reason: "a reason",
    SocketAddr: "an address and port such as 192.168.140.200:7300",
    Target: "a target such as example.com",
    Term: "a selector such as name=web",
    TokenId: "16 hexadecimal digits",
    Traffic: "ports such as 8000-8100/tcp",
}
field!(Vec<u8> as Vec<u8>, Infallible, |bytes| bytes.clone(), |bytes| Ok(bytes));
field!(LogIndex, Timestamp, TokenId as u64, Infallible, |value| value.0, |number| Ok(Self(number)));
field!(Duration as u64, Infallible, |time| millis(*time), |number| Ok(Self::from_millis(number)));
field!(u8 as u32, Invalid, |n| (*n).into(), |n| n.try_into().map_err(|_| Invalid::new(n, "a number up to 255")));
field!(u16 as u32, Invalid, |n| (*n).into(), |n| n.try_into().map_err(|_| Invalid::new(n, "a port")));
field!(Vni as u32, Invalid, |vni| vni.get(), |n| {
    Self::new(n).ok_or_else(|| Invalid::new(n, "a number from 1 to 16777215"))
});
field!([u8; 32] as Vec<u8>, Invalid, |bytes| bytes.to_vec(), |bytes| {
    Self::try_from(bytes).map_err(|bytes| Invalid::new(format!("{} bytes", bytes.len()), "32 bytes"))
});
field!(TunnelKey, TokenHash as Vec<u8>, Invalid, |key| key.0.to_vec(), |bytes| Field::decode(bytes).map(Self));
field!(Arc<Labels> as Labels, Infallible, |labels| Labels::clone(labels), |labels| Ok(labels.into()));
field!(BTreeSet<NodeId> as Vec<u64>, Infallible, |ids| ids.iter().map(|id| id.0).collect(), |ids| {
    Ok(ids.into_iter().map(NodeId).collect())
});
field!(BTreeSet<IpAddr> as Vec<String>, Invalid, |set| set.iter().map(IpAddr::encode).collect(), |texts| {
    texts.into_iter().map(IpAddr::decode).collect()
});
field!(
    BTreeMap<NodeId, u32> as BTreeMap<u64, u32>, Infallible,
    |map| map.iter().map(|(id, value)| (id.0, *value)).collect(),
    |map| Ok(map.into_iter().map(|(id, value)| (NodeId(id), value)).collect())
);

impl<T: Field<W>, W> Field<Option<W>> for Option<T> {
    type Error = T::Error;

    fn encode(&self) -> Option<W> {
        self.as_ref().map(T::encode)
    }

    fn decode(wire: Option<W>) -> Result<Self, T::Error> {
        wire.map(T::decode).transpose()
    }
}

impl<T: Field<W>, W> Field<Vec<W>> for Vec<T> {
    type Error = T::Error;

    fn encode(&self) -> Vec<W> {
        self.iter().map(T::encode).collect()
    }

    fn decode(wire: Vec<W>) -> Result<Self, T::Error> {
        wire.into_iter().map(T::decode).collect()
    }
}
