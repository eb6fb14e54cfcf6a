//! `detcd-sim merge`: combines the results of several campaigns, or of the shards of one, into one summary.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use detcd_history::input;

use crate::campaign::aggregate::Aggregate;
use crate::campaign::discovery;
use crate::campaign::merge_inputs::MergeInputs;
use crate::campaign::results::{Commit, Line, SessionHeader, is_torn};
use crate::charts::runs::Page;
use crate::cli::args::MergeArgs;
use crate::usage::UsageError;

/// Aggregates the results in all files, prints the summary to `to`, and returns the exit status.
///
/// # Errors
/// Fails if a file cannot be read or contains an invalid line.
pub fn merge(args: &MergeArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let mut aggregate = Aggregate::default();
    let mut inputs = MergeInputs::default();
    let mut page = args.html.is_some().then(Page::default);
    for file in &args.files {
        add_file(&mut aggregate, &mut inputs, &mut page, file)?;
    }
    inputs.notes().into_iter().for_each(|note| aggregate.note(note));
    aggregate.check_minimums(&args.at_least);
    let text = if args.json { format!("{}\n", aggregate.json()) } else { aggregate.text(true) };
    // If stdout is closed, the exit status still reports the verdict.
    let _ = to.write_all(text.as_bytes());
    if let Some((page, path)) = page.zip(args.html.as_ref()) {
        let caveat = "Results have no paths and no --set. Add those of your campaign to the commands for `run`.";
        page.write(path, "Merged results", &[aggregate.lacking(), &[caveat.into()], &inputs.notes()].concat())?;
    }
    Ok(aggregate.exit_status())
}

/// Adds the results in one file. The last line may be torn: the campaign may be running still, or was killed.
fn add_file(
    aggregate: &mut Aggregate,
    inputs: &mut MergeInputs,
    page: &mut Option<Page>,
    path: &Path,
) -> Result<(), UsageError> {
    let wrong = |what: &dyn std::fmt::Display| UsageError(format!("{}: {what}", path.display()));
    let mut from = File::open(path).and_then(input::decoded).map_err(|error| wrong(&error))?;
    let mut commit = Commit::default();
    let (mut begun, mut planted): (Option<Box<SessionHeader>>, Option<bool>) = (None, None);
    let mut stored = path.parent().map(discovery::read).unwrap_or_default();
    let mut text = Vec::new();
    for number in 1_u64.. {
        input::line(&mut from, &mut text).map_err(|error| wrong(&error))?;
        if is_torn(&text) {
            break;
        }
        let line = std::str::from_utf8(&text).map_err(|error| error.to_string()).and_then(Line::parse);
        let wrong_line = |what: String| wrong(&format!("line {number}: {what}"));
        let line = line.map_err(wrong_line)?;
        let states = stored.take(&line);
        match line {
            Line::Head(head) => {
                commit = head.commit.parse().unwrap_or_default();
                if !begun.as_ref().is_some_and(|begun| head.continues(begun)) {
                    inputs.shard(&head).map_err(wrong_line)?;
                    begun = Some(head);
                }
            }
            Line::Run(record) => match record.planted {
                Some(reported) => planted = Some(planted.unwrap_or(false) || reported),
                None if inputs.is_new(&record.row) => {
                    aggregate.add(&record, &commit);
                    page.iter_mut().for_each(|page| page.add_by_name(&record));
                    if let Some(states) = states {
                        aggregate.discovery.add(states);
                    }
                }
                None => {}
            },
        }
    }
    if begun.is_some() && planted != Some(true) {
        aggregate.mark_inconclusive(format!("{} does not report the canary failure", path.display()));
    }
    Ok(())
}
