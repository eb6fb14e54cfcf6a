//! Converts etcd API messages to and from JSON, with the field names of etcd's `.proto` files.
//!
//! Fields with their default value are omitted. Bytes are written as a string if they are valid UTF-8, and otherwise as
//! `{"base64": "..."}`. A number may also be given as a decimal string. Enum values are written by name. Unknown fields
//! are rejected, so that a misspelled field is not mistaken for a default.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};

/// An invalid JSON value: the path to it, and a description of the problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonError {
    /// The dotted path to the invalid value; empty for the top-level value.
    path: String,
    what: String,
}

impl JsonError {
    /// Creates an error about the top-level value.
    pub(super) fn new(what: impl Into<String>) -> JsonError {
        JsonError { path: String::new(), what: what.into() }
    }

    /// Prepends `field` to the path of the error.
    pub(super) fn inside(mut self, field: &str) -> JsonError {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        self.path = format!("{field}{dot}{}", self.path);
        self
    }
}

impl std::fmt::Display for JsonError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let colon = if self.path.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.path, self.what)
    }
}

/// A type that has a JSON representation in history files.
pub trait Json: Sized {
    /// Returns whether this is the default value, which is omitted from files.
    fn is_default(&self) -> bool;

    /// Converts the value to JSON.
    fn to_json(&self) -> Value;

    /// Parses the value from JSON.
    ///
    /// # Errors
    /// Returns the path and a description of the first invalid value.
    fn from_json(value: &Value) -> Result<Self, JsonError>;
}

/// Names the JSON type of `value`, for error messages.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    }
}

/// Returns the fields of `value`, or an error if it is not an object.
pub(super) fn fields(value: &Value) -> Result<&Map<String, Value>, JsonError> {
    value.as_object().ok_or_else(|| JsonError::new(format!("expected an object, found {}", kind(value))))
}

/// Returns the error for an unknown field, which lists the allowed ones.
pub(super) fn unknown_field(name: &str, allowed: &[&str]) -> JsonError {
    JsonError::new(format!("unknown field '{name}'; expected one of: {}", allowed.join(", ")))
}

/// Returns the name and value of an object's single field, which selects a variant. Fails if there are more or none.
pub(super) fn only_field<'a>(value: &'a Value, allowed: &[&str]) -> Result<(&'a str, &'a Value), JsonError> {
    let fields = fields(value)?;
    let mut all = fields.iter();
    match (all.next(), all.next()) {
        (Some((name, value)), None) => Ok((name, value)),
        _ => Err(JsonError::new(format!(
            "found {} fields; expected exactly one of: {}",
            fields.len(),
            allowed.join(", ")
        ))),
    }
}

impl Json for Bytes {
    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn to_json(&self) -> Value {
        match std::str::from_utf8(self) {
            Ok(text) => Value::from(text),
            Err(_) => Value::Object(Map::from_iter([("base64".to_string(), Value::from(STANDARD.encode(self)))])),
        }
    }

    fn from_json(value: &Value) -> Result<Bytes, JsonError> {
        let form = || JsonError::new("expected a string, or for binary data {\"base64\": \"...\"}");
        if let Value::String(text) = value {
            return Ok(Bytes::copy_from_slice(text.as_bytes()));
        }
        let (name, coded) = only_field(value, &["base64"]).map_err(|_| form())?;
        let coded = coded.as_str().filter(|_| name == "base64").ok_or_else(form)?;
        STANDARD.decode(coded).map(Bytes::from).map_err(|error| JsonError::new(error.to_string()).inside("base64"))
    }
}

macro_rules! numbers {
    ($($type:ty, $as:ident, $form:literal;)*) => {$(
        impl Json for $type {
            fn is_default(&self) -> bool {
                *self == 0
            }

            fn to_json(&self) -> Value {
                Value::from(*self)
            }

            fn from_json(value: &Value) -> Result<$type, JsonError> {
                let number = match value {
                    Value::Number(number) => number.$as().and_then(|number| number.try_into().ok()),
                    Value::String(digits) => digits.parse().ok(),
                    _ => None,
                };
                number.ok_or_else(|| JsonError::new(format!("expected {}, found {value}", $form)))
            }
        }
    )*};
}

numbers! {
    i64, as_i64, "a 64-bit integer";
    u64, as_u64, "an unsigned 64-bit integer";
    u32, as_u64, "an unsigned 32-bit integer";
}

impl Json for bool {
    fn is_default(&self) -> bool {
        !*self
    }

    fn to_json(&self) -> Value {
        Value::from(*self)
    }

    fn from_json(value: &Value) -> Result<bool, JsonError> {
        value.as_bool().ok_or_else(|| JsonError::new(format!("expected true or false, found {}", kind(value))))
    }
}

impl Json for String {
    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn to_json(&self) -> Value {
        Value::from(self.as_str())
    }

    fn from_json(value: &Value) -> Result<String, JsonError> {
        value
            .as_str()
            .map(str::to_string)
            .ok_or_else(|| JsonError::new(format!("expected a string, found {}", kind(value))))
    }
}

impl<T: Json> Json for Option<T> {
    fn is_default(&self) -> bool {
        self.is_none()
    }

    fn to_json(&self) -> Value {
        self.as_ref().map_or(Value::Null, Json::to_json)
    }

    fn from_json(value: &Value) -> Result<Option<T>, JsonError> {
        T::from_json(value).map(Some)
    }
}

impl<T: Json> Json for Box<T> {
    fn is_default(&self) -> bool {
        T::is_default(self)
    }

    fn to_json(&self) -> Value {
        T::to_json(self)
    }

    fn from_json(value: &Value) -> Result<Box<T>, JsonError> {
        T::from_json(value).map(Box::new)
    }
}

impl<T: Json> Json for Vec<T> {
    fn is_default(&self) -> bool {
        self.is_empty()
    }

    fn to_json(&self) -> Value {
        Value::Array(self.iter().map(Json::to_json).collect())
    }

    fn from_json(value: &Value) -> Result<Vec<T>, JsonError> {
        each(value, T::from_json)
    }
}

/// Parses each element of a JSON array with `one`.
pub(super) fn each<T>(value: &Value, one: impl Fn(&Value) -> Result<T, JsonError>) -> Result<Vec<T>, JsonError> {
    let all = value.as_array().ok_or_else(|| JsonError::new(format!("expected an array, found {}", kind(value))))?;
    let at = |(index, value)| one(value).map_err(|wrong| wrong.inside(&format!("[{index}]")));
    all.iter().enumerate().map(at).collect()
}

/// Converts a protobuf enum value to its name. An unnamed value stays a number, because a client may have sent it.
pub(super) fn enumeration(number: i32, name: Option<&'static str>) -> Value {
    name.map_or_else(|| Value::from(number), Value::from)
}

/// Parses a protobuf enum value from its name or its number.
pub(super) fn enumerated(value: &Value, number_of: impl Fn(&str) -> Option<i32>) -> Result<i32, JsonError> {
    let number = match value {
        Value::String(name) => number_of(name),
        Value::Number(number) => number.as_i64().and_then(|number| i32::try_from(number).ok()),
        _ => None,
    };
    number.ok_or_else(|| JsonError::new(format!("{value} is not a valid value of this enum")))
}

/// Implements [`Json`] for protobuf messages. Each field is written under its own name, or under the name after `=`.
/// `as TYPE` marks an enum, which prost stores as a number, and `: [TYPE]` a repeated enum. All fields must be listed.
macro_rules! message {
    ($($type:path { $($field:ident $(= $name:literal)? $(as $enumeration:path)? $(: [$each:path])?),* $(,)? })*) => {$(
        impl Json for $type {
            fn is_default(&self) -> bool {
                *self == Self::default()
            }

            fn to_json(&self) -> Value {
                // The pattern has no `..`, so a field that is missing from the list is a compile error.
                let $type { $($field),* } = self;
                #[allow(unused_mut, reason = "a message may have no fields")]
                let mut object = Map::new();
                $(if let Some(value) = message!(@give $field $(, as $enumeration)? $(, of $each)?) {
                    object.insert(message!(@name $field $($name)?).to_string(), value);
                })*
                Value::Object(object)
            }

            fn from_json(value: &Value) -> Result<Self, JsonError> {
                const NAMES: &[&str] = &[$(message!(@name $field $($name)?)),*];
                #[allow(unused_mut, reason = "a message may have no fields")]
                let mut message = Self::default();
                for (name, _value) in fields(value)? {
                    match name.as_str() {
                        $(its if its == message!(@name $field $($name)?) => {
                            let taken = message!(@take _value $(, as $enumeration)? $(, of $each)?);
                            message.$field = taken.map_err(|wrong| wrong.inside(name))?;
                        })*
                        other => return Err(unknown_field(other, NAMES)),
                    }
                }
                Ok(message)
            }
        }
    )*};
    (@name $field:ident) => { stringify!($field) };
    (@name $field:ident $name:literal) => { $name };
    (@give $field:ident) => { (!Json::is_default($field)).then(|| Json::to_json($field)) };
    (@give $field:ident, as $enumeration:path) => { (*$field != 0).then(|| message!(@value $field, $enumeration)) };
    (@give $field:ident, of $each:path) => {
        (!$field.is_empty()).then(|| $field.iter().map(|number| message!(@value number, $each)).collect())
    };
    (@value $number:ident, $enumeration:path) => {
        enumeration(*$number, <$enumeration>::try_from(*$number).ok().map(|value| value.as_str_name()))
    };
    (@take $value:ident) => { Json::from_json($value) };
    (@take $value:ident, as $enumeration:path) => {
        enumerated($value, |name| <$enumeration>::from_str_name(name).map(i32::from))
    };
    (@take $value:ident, of $each:path) => {
        each($value, |value| message!(@take value, as $each))
    };
}

pub(super) use message;
