//! Compares the costs of two versions.

use std::collections::BTreeMap;

use crate::costs::{Cost, Costs};

/// Returns one finding for each cost in `new` that exceeds its margin, unless a line of `accepted` covers it.
/// A line of `accepted` that covers nothing is also reported.
///
/// `old` and `new` are the output of `twin measure`. Each line of `accepted` consists of a cost, its highest
/// accepted value, and the words that a scenario's name must contain.
pub(crate) fn findings(old: &str, new: &str, accepted: &str) -> Result<Vec<String>, String> {
    let old = parse(old)?;
    let new = parse(new)?;
    if old.is_empty() || !old.keys().eq(new.keys()) {
        return Err("both versions have to run the same scenarios, and at least one".into());
    }

    let is_entry = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let mut accepted: Vec<_> = accepted.lines().filter(is_entry).map(|line| (line, false)).collect();
    let mut findings = Vec::new();
    for ((scenario, old), new) in old.iter().zip(new.values()) {
        for cost in Cost::ALL.into_iter().filter(|cost| new.get(*cost) > cost.limit(old.get(*cost))) {
            match accepted.iter_mut().find(|(line, _)| covers(line, scenario, cost, new.get(cost))) {
                Some((_, is_used)) => *is_used = true,
                None => findings.push(format!(
                    "WORSE: {scenario}: {cost:?} {} -> {}",
                    old.get(cost),
                    new.get(cost)
                )),
            }
        }
    }

    let unused = accepted.iter().filter(|(_, is_used)| !is_used);
    findings.extend(unused.map(|(line, _)| format!("STALE, no longer needs to be accepted: {line}")));
    Ok(findings)
}

fn parse(measured: &str) -> Result<BTreeMap<&str, Costs>, String> {
    measured
        .lines()
        .map(|line| {
            let (scenario, costs) = line.split_once('\t').ok_or_else(|| format!("`{line}` has no costs"))?;
            Ok((scenario, costs.parse()?))
        })
        .collect()
}

fn covers(accepted: &str, scenario: &str, cost: Cost, value: u64) -> bool {
    let mut words = accepted.split_whitespace();
    words.next() == Some(&format!("{cost:?}"))
        && words.next().and_then(|most| most.parse().ok()).is_some_and(|most| value <= most)
        && words.all(|word| scenario.split(' ').any(|part| part == word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(dials: u64) -> String {
        let mut costs = Costs::default();
        costs.set(Cost::Dials, dials);
        format!("Rpc beside Down\t{costs}")
    }

    #[test]
    fn cost_above_margin_is_reported_unless_accepted() {
        let compare = |dials, accepted| findings(&measured(600), &measured(dials), accepted).unwrap();
        assert_eq!(compare(680, "# nothing"), [""; 0]);
        assert_eq!(compare(681, ""), ["WORSE: Rpc beside Down: Dials 600 -> 681"]);
        assert_eq!(compare(681, "Dials 700 Down"), [""; 0]);
        for other in ["Dials 680 Down", "Dials 700 Slow", "Failed 700 Down"] {
            assert_eq!(compare(681, other)[1], format!("STALE, no longer needs to be accepted: {other}"));
        }
    }

    #[test]
    fn missing_scenario_is_an_error() {
        findings(&measured(0), "", "").unwrap_err();
        findings("", "", "").unwrap_err();
    }
}
