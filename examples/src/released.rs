//! Former names that released versions offered. Use the names that they stand for.

use crate::Lease;
#[doc(hidden)]
pub use crate::{AppError as Trouble, print_line as say};

#[doc(hidden)]
impl Lease {
    pub fn lives(&self) -> bool {
        self.is_valid()
    }
}
