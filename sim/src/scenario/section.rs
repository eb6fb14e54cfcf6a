//! Sections of a scenario as tables: a line has a field, what it is when it is left out, and what it takes.

use std::ops::RangeInclusive;

use super::bounds::Broken;
use super::{LockSpec, Mix, Span};

/// A field of a section, as the table has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// Its name.
    pub name: &'static str,
    /// What it means, in sentences.
    pub means: &'static str,
    /// The numbers that it has; none if it is left out, or has a section of its own.
    pub span: Option<Span>,
    /// The numbers that it takes; none if it has a section of its own.
    pub takes: Option<RangeInclusive<u64>>,
}

/// Whether all of `fields` have numbers that they take.
pub(super) fn check(fields: impl IntoIterator<Item = Field>) -> Result<(), Broken> {
    for Field { name, span, takes, .. } in fields {
        if let (Some(span), Some(takes)) = (span, &takes)
            && !(takes.contains(&span.min) && takes.contains(&span.max))
        {
            return Err((name, format!("`{name}` takes {} to {}", takes.start(), takes.end())));
        }
    }
    Ok(())
}

/// What a field can be.
pub(super) trait Value {
    /// Its numbers, if it has some.
    fn span(&self) -> Option<Span>;
}

impl Value for Span {
    fn span(&self) -> Option<Span> {
        Some(*self)
    }
}

impl Value for Option<Span> {
    fn span(&self) -> Option<Span> {
        *self
    }
}

impl Value for u32 {
    fn span(&self) -> Option<Span> {
        Some(Span::fixed((*self).into()))
    }
}

impl Value for Option<u32> {
    fn span(&self) -> Option<Span> {
        self.as_ref()?.span()
    }
}

impl Value for u64 {
    fn span(&self) -> Option<Span> {
        Some(Span::fixed(*self))
    }
}

impl Value for Mix {
    fn span(&self) -> Option<Span> {
        None
    }
}

impl Value for Vec<String> {
    fn span(&self) -> Option<Span> {
        None
    }
}

impl Value for Option<LockSpec> {
    fn span(&self) -> Option<Span> {
        None
    }
}

/// Makes the type of a section from its table: `field: its type = what it is when it is left out, what it takes;`.
macro_rules! section {
    (
        $(#[$about:meta])*
        pub struct $Section:ident {
            $($(#[doc = $means:literal])+ $field:ident: $Type:ty = $usual:expr $(, $takes:expr)?;)+
        }
    ) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct $Section {
            $($(#[doc = $means])+ pub $field: $Type,)+
        }

        impl Default for $Section {
            fn default() -> $Section {
                $Section { $($field: $usual,)+ }
            }
        }

        impl $Section {
            /// The fields with their numbers, in the order of the table.
            pub fn fields(&self) -> Vec<Field> {
                use $crate::scenario::section::Value as _;
                vec![$(Field {
                    name: stringify!($field),
                    means: concat!($($means),+).trim_ascii(),
                    span: self.$field.span(),
                    takes: None$(.or(Some($takes)))?,
                },)+]
            }
        }
    };
}

pub(super) use section;
