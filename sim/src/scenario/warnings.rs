//! Finds the fields of a valid scenario that do not do what they say. They are not errors, because released versions
//! accepted them.

use detcd_core::config::{ELECTION_TIMEOUT_MS_MAX, HEARTBEATS_PER_ELECTION_MIN};
use detcd_core::state_machine::SWEEP_RECORDS_MAX;

use super::read::typed_places;
use super::{Count, Cue, FaultKind, FaultSpec, FaultTarget, Group, KnobSpec, MemberSpec, Mix, Scenario, Span, When};
use crate::machine::MachineId;

impl Scenario {
    /// Returns one line for each field that is ignored or cut short, or that a real member would refuse.
    pub fn warnings(&self) -> Vec<String> {
        let of_fault = |(fault, number): (&FaultSpec, u64)| {
            let (warnings, kind) = (self.fault_warnings(fault), fault.kind.name());
            warnings.into_iter().map(move |what| format!("fault {number} (`{kind}`): {what}"))
        };
        let faults = self.faults.iter().flatten().zip(1..).flat_map(of_fault);
        let knobs = self.knobs.iter().flat_map(refused_knobs);
        let sweep_records = self.knobs.as_ref().and_then(|knobs| knobs.sweep_records);
        let reduced = sweep_records
            .filter(|records| records.max > SWEEP_RECORDS_MAX.into())
            .map(|_| format!("`sweep_records` above {SWEEP_RECORDS_MAX} is reduced to that"));
        let of_clients = self
            .region_warnings()
            .into_iter()
            .chain(self.reduced_timeout())
            .chain(self.load_beside_steps())
            .chain(self.short_warmup());
        faults.chain(knobs).chain(reduced).chain(self.disabled_fields()).chain(of_clients).collect()
    }

    fn short_warmup(&self) -> Option<String> {
        let needed_ms = 2 * self.knobs.as_ref()?.election_timeout_ms?.max;
        let has_faults = self.faults.as_ref().is_some_and(|faults| !faults.is_empty());
        (has_faults && needed_ms > self.phases.warmup_ms.max.max(2_000)).then(|| {
            format!("a fault may be blamed for the first election; set `phases.warmup_ms` to at least {needed_ms}")
        })
    }

    fn load_beside_steps(&self) -> Option<String> {
        const WARNING: &str = "`[workload]` replaces the light load beside the steps, and its default requests compact \
            and delete what the steps may expect; set `preset` or `mix`";
        let load = self.workload.as_ref()?;
        let is_beside_steps = !self.steps.is_empty() && self.operator().is_none();
        (is_beside_steps && load.ops_per_second.max > 0 && load.mix == Mix::default()).then(|| WARNING.into())
    }

    fn reduced_timeout(&self) -> Option<String> {
        let election_ms = self.knobs.as_ref().and_then(|knobs| knobs.election_timeout_ms).map_or(1_000, |it| it.max);
        let limit_ms = 5_000 + 2 * election_ms;
        (self.workload.as_ref()?.timeout_ms.min > limit_ms)
            .then(|| format!("`timeout_ms` is reduced to {limit_ms}, after which the members time out a request"))
    }

    /// Returns how many members `place` selects at least, in the largest cluster.
    fn targets_min(&self, place: &FaultTarget) -> u64 {
        let machines = || MachineId::first(self.nodes.max as usize);
        let racks = self.placed_racks(machines().len());
        let count = |leader| machines().filter(|it| place.matches(*it, Some(leader), &racks, &[].into())).count();
        place.count.of(machines().map(count).min().unwrap_or(0)) as u64
    }

    /// Returns how many disks a fault of this kind may damage in a run.
    fn damaged_members_max(&self, kind: FaultKind) -> u64 {
        let minority = (self.nodes.max - 1) / 2;
        let allowed = self.disk.as_ref().and_then(|disk| disk.damaged_members_max).map_or(minority, |span| span.max);
        if kind == FaultKind::Wipe { allowed.min(minority) } else { allowed }
    }

    /// Returns one line for each target that reads like several members, but selects one. That depends on its wording,
    /// so this needs the `text` of the scenario.
    #[doc(hidden)]
    pub fn warnings_about_places(&self, text: &str) -> Vec<String> {
        let faults = self.faults.as_deref().unwrap_or_default();
        let racks = self.placed_racks(self.nodes.max as usize);
        let is_plural = |word: &str| {
            ["followers", "members"].contains(&word)
                || racks.get(word).is_some_and(|rack| rack.len() > 1)
                || faults.iter().any(|it| it.name.as_deref() == Some(word) && it.place.count == Count::All)
        };
        let warning = |(index, field, place): (usize, &str, String)| {
            let kind = faults.get(index).filter(|fault| !fault.affects_all())?.kind;
            let words = place.split([' ', ',']).filter(|word| !word.is_empty()).take_while(|word| *word != "but");
            let reads_as_several = match Vec::from_iter(words)[..] {
                ["all" | "each" | "any", ..] | ["one" | "majority" | "minority", "of", ..] => false,
                [word] => is_plural(word),
                _ => true,
            };
            let advice = format!("write `all {place}`, or `one of {place}` to keep that");
            let what = format!("`{field}` selects only one member of `{place}`; {advice}");
            (reads_as_several && kind != FaultKind::LeaderChange)
                .then(|| format!("fault {} (`{}`): {what}", index + 1, kind.name()))
        };
        typed_places(text).into_iter().filter_map(warning).collect()
    }

    fn fault_warnings(&self, fault: &FaultSpec) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.never_happens(fault).map(|why| format!("it never happens: {why}")));
        if fault.affects_all() && fault.place != FaultTarget::default() {
            warnings.push("it affects all members, whatever `place` says".into());
        }
        let targets = self.targets_min(&fault.place);
        let damaged_max = self.damaged_members_max(fault.kind);
        if fault.kind.damage().is_some() && (1..targets).contains(&damaged_max) {
            let why = match fault.kind {
                FaultKind::Wipe => "at most a minority is wiped, because no cluster survives more",
                _ => "see `disk.damaged_members_max`",
            };
            warnings.push(format!("it strikes only {damaged_max} of its {targets} targets; {why}"));
        }
        if matches!(fault.kind, FaultKind::Loss | FaultKind::Delay) && fault.place.count == Count::All && targets > 1 {
            warnings.push("a link between two of its targets gets it twice; without `place`, all get it once".into());
        }
        let phase_ms = self.phases.faults_ms.min;
        let latest_ms = fault.at_ms.iter().flatten().copied().max().unwrap_or(0) + self.trigger_ms(fault);
        let duration_ms = fault.duration_ms.map_or(0, |span| span.max);
        if latest_ms >= phase_ms {
            warnings.push(format!("a start at {latest_ms} ms is skipped if `phases.faults_ms` is {phase_ms}"));
        } else if latest_ms + duration_ms > phase_ms {
            let (left_ms, needed_ms) = (phase_ms - latest_ms, latest_ms + duration_ms);
            warnings.push(format!(
                "`duration_ms` of {duration_ms} is cut to {left_ms} when the fault phase ends; set `phases.faults_ms` \
                 to {needed_ms}"
            ));
        }
        // The first change comes after at least half of the interval.
        if fault.duration_ms.is_some() && fault.flap_ms.is_some_and(|flap_ms| flap_ms.min / 2 >= duration_ms) {
            warnings.push("`flap_ms` has no effect: the fault ends before it flaps".into());
        }
        warnings
    }

    /// Returns the time in the fault phase at which the last planned trigger of `fault` occurs, or 0 if it has none.
    fn trigger_ms(&self, fault: &FaultSpec) -> u64 {
        let Some(after) = &fault.after else { return 0 };
        let trigger = self.faults.iter().flatten().find(|other| other.name.as_ref() == Some(&after.fault));
        let trigger = trigger.expect("validated: an earlier fault has this name");
        let lasts_ms = trigger.duration_ms.filter(|_| after.cue != Cue::Starts).map_or(0, |span| span.max);
        self.trigger_ms(trigger) + trigger.at_ms.iter().flatten().copied().max().unwrap_or(0) + lasts_ms
    }

    /// Returns the reason if no seed can inject `fault`.
    fn never_happens(&self, fault: &FaultSpec) -> Option<String> {
        // A swarm may draw the sections that are omitted.
        let may_change = self.swarm || self.members.as_ref().is_some_and(|members| members.changes_per_minute.max > 0);
        let may_join = may_change && self.members.as_ref().is_none_or(|members| members.joins.max > 0);
        let may_damage = match self.disk.as_ref().and_then(|disk| disk.damaged_members_max) {
            Some(members) => members.max > 0,
            None => may_join || self.nodes.max >= 3,
        };
        let needed = match fault.kind {
            FaultKind::Ring => 4,
            FaultKind::Bridge => 3,
            FaultKind::Loss | FaultKind::Delay => 2,
            kind => 1 + u64::from(kind.cuts_links() || fault.place.of == [Group::Follower]),
        };
        let is_small = self.machines_max() < needed && !(self.swarm && self.members.is_none());
        let damages = self.faults.iter().flatten().any(|other| other.kind.damage().is_some());
        let lacks_tls = self.server.as_ref().is_some_and(|server| server.tls_permille == 0);
        let reasons = [
            (fault.per_minute == Some(Span::fixed(0)), "`per_minute` is 0".to_string()),
            (fault.at_ms.as_ref().is_some_and(Vec::is_empty), "`at_ms` is empty".into()),
            (is_small, format!("it needs at least {needed} members")),
            (fault.kind.damage().is_some() && !may_damage, "`disk.damaged_members_max` is 0".into()),
            (fault.kind == FaultKind::CertificateExpiry && lacks_tls, "`server.tls_permille` is 0".into()),
            (fault.when == Some(When::MembershipChange) && !may_change, "`[members]` changes nothing".into()),
            (fault.when == Some(When::Join) && !may_join, "`[members]` adds no member".into()),
            (fault.when == Some(When::Repair) && !damages, "no fault corrupts a disk, so nothing is repaired".into()),
        ];
        reasons.into_iter().find_map(|(applies, why)| applies.then_some(why))
    }

    /// Lists the optional fields that are set, but that another field disables.
    fn disabled_fields(&self) -> Vec<String> {
        let leaves_minority = self.phases.minority_left_behind_permille > 0;
        let mut fields = vec![(
            leaves_minority && self.nodes.max < 3,
            "minority_left_behind_permille",
            "the quorum of fewer than 3 members can spare none",
        )];
        fields.push((
            self.phases.short_runs_permille > 0 && !self.may_have_short_runs(),
            "short_runs_permille",
            "it needs a swarm without written faults, workload, members, disk, steps or upper bounds",
        ));
        if let Some(network) = &self.network {
            let is_limited =
                network.bandwidth_kbit.is_some() || self.links.iter().any(|it| it.bandwidth_kbit.is_some());
            fields.push((network.snapshot_scale.is_some() && !is_limited, "snapshot_scale", "no link has a bandwidth"));
        }
        if let Some(members) = self.members.as_ref().filter(|_| self.releases.is_some()) {
            let usual = MemberSpec::default();
            fields.extend([
                (members.old_version != usual.old_version, "old_version", "use `releases.previous_version`"),
                (members.upgrade_after_ms.max > 0, "upgrade_after_ms", "use `releases.upgrade_permille`"),
                (members.hold_permille > 0, "hold_permille", "use `releases.held_permille`"),
            ]);
        }
        if let Some(load) = &self.workload {
            let cuts_clients = load.cut_with_region == Some(true);
            let has_members = |region: &String| self.racks.get(region).is_some_and(|members| !members.is_empty());
            let uses_regions = cuts_clients || !self.links.is_empty();
            let has_leases = load.mix.lease > 0 || load.held_leases.max > 0;
            let has_watches = load.mix.watch > 0 || load.watchers.max > 0;
            fields.extend([
                (!load.regions.is_empty() && !uses_regions, "regions", "there are no `[[links]]`"),
                (
                    cuts_clients && !load.regions.iter().any(has_members),
                    "cut_with_region",
                    "no client is in a region with members",
                ),
                (load.lease_ttl_s.is_some() && !has_leases, "lease_ttl_s", "`mix.lease` is 0"),
                (load.txn_writes.is_some() && load.mix.multi_txn == 0, "txn_writes", "`mix.multi_txn` is 0"),
                (load.watch_read_ms.is_some() && !has_watches, "watch_read_ms", "`mix.watch` is 0"),
                (load.open_watches_max.is_some() && load.mix.watch == 0, "open_watches_max", "`mix.watch` is 0"),
            ]);
        }
        let disabled = fields.into_iter().filter(|(is_disabled, ..)| *is_disabled);
        disabled.map(|(_, field, why)| format!("`{field}` has no effect: {why}")).collect()
    }
}

/// Lists the values with which a real member would not start.
fn refused_knobs(knobs: &KnobSpec) -> Vec<String> {
    let heartbeat = knobs.heartbeat_interval_ms.unwrap_or(Span::fixed(100));
    let election = knobs.election_timeout_ms.unwrap_or(Span::fixed(1_000));
    let limits = [
        (
            election.min < heartbeat.max * HEARTBEATS_PER_ELECTION_MIN,
            format!("`election_timeout_ms` below {HEARTBEATS_PER_ELECTION_MIN} times `heartbeat_interval_ms`"),
        ),
        (election.max > ELECTION_TIMEOUT_MS_MAX, format!("`election_timeout_ms` above {ELECTION_TIMEOUT_MS_MAX}")),
    ];
    let broken = limits.into_iter().filter(|(is_broken, _)| *is_broken);
    broken.map(|(_, what)| format!("a real member refuses to start with {what}")).collect()
}
