//! Matches the effects of writes that create no revision with their requests (contract, section 2).

/// The requests for one effect. Each has it at most once: before its response, at any time if its outcome is unknown,
/// and never if it fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Causes {
    /// The requests that are pending, or whose outcome is unknown.
    open: u64,
    /// How many of them have had the effect.
    applied: u64,
}

impl Causes {
    pub(crate) fn invoked(&mut self) {
        self.open += 1;
    }

    /// Returns whether a request may still have the effect.
    pub(crate) fn may_apply(self) -> bool {
        self.applied < self.open
    }

    /// Records the effect, and returns whether a request explains it.
    pub(crate) fn apply(&mut self) -> bool {
        let is_explained = self.may_apply();
        self.applied += u64::from(is_explained);
        is_explained
    }

    /// Records a successful response, and returns whether there was an effect for it.
    pub(crate) fn acknowledged(&mut self) -> bool {
        let was_applied = self.applied > 0;
        (self.open, self.applied) = (self.open.saturating_sub(1), self.applied.saturating_sub(1));
        was_applied
    }

    /// Records a response that denies the effect, and returns whether the other requests explain all effects.
    pub(crate) fn denied(&mut self) -> bool {
        self.open = self.open.saturating_sub(1);
        self.applied <= self.open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_explains_one_effect_unless_it_fails() {
        let mut causes = Causes::default();
        assert!(!causes.apply());
        causes.invoked();
        assert!(causes.apply() && !causes.apply());
        let mut other = causes;
        assert!(causes.acknowledged() && !other.denied());
    }
}
