//! What rustdoc's JSON cannot show of the released API. `tests/api/run` compiles this, followed by all released paths.

use detcd_sim::check::{self, CheckConfig, Checker};

fn boxed(checker: impl Checker + std::fmt::Debug + 'static) -> Box<dyn Checker> {
    Box::new(checker)
}

/// The checkers that were structs in 0.3.0, and are aliases now.
pub fn checkers(config: &CheckConfig) -> Option<Vec<Box<dyn Checker>>> {
    Some(vec![
        boxed(check::acknowledgements::Acknowledgements::new(config)),
        boxed(check::alarms::Alarms::new(config)),
        boxed(check::commit_rule::CommitRule::new(config)),
        boxed(check::compactions::Compactions::new(config)),
        boxed(check::durability::Durability::new(config)),
        boxed(check::elections::Elections::new(config)),
        boxed(check::errors::Errors::new(config)),
        boxed(check::log_matching::LogMatching::new(config)),
        boxed(check::read_quorum::ReadQuorum::new(config)),
        boxed(check::reconfiguration::Reconfiguration::new(config)),
        boxed(check::recovery::Recovery::new(config)),
        boxed(check::members::MembersAgree::new(config)),
        boxed(check::members::MembersAgree::default()),
        Box::new(check::permissions::Permissions::new(config)?),
    ])
}
