//! What is wrong with a cluster, in plain words.

use serde_json::Value;

/// Replicas that are further behind are worth a warning.
const LAG_MS_MAX: u64 = 1_000;

/// The sentences for an overview with a cluster's status, the worst first; none if all is well.
pub(crate) fn risks(overview: &Value) -> Vec<String> {
    let (status, mut risks) = (&overview["cluster"], Vec::new());
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut add = |is_so: bool, text: &str| risks.extend(is_so.then(|| text.to_owned()));
    add(
        status["refuses_writes"] == true,
        "This node can't reach a quorum, and refuses writes.",
    );
    add(
        status["provisional"] == true,
        "This node can't reach a quorum. Its writes are discarded when the other nodes return.",
    );
    for member in list(&status["members"])
        .iter()
        .filter(|one| one["heard"] == false)
    {
        add(
            true,
            &format!(
                "{}:{} does not answer.",
                member["host"].as_str().unwrap_or_default(),
                member["port"]
            ),
        );
    }
    let (copies, zones) = (
        number(&status["shortage"]["copies"]),
        number(&status["shortage"]["zones"]),
    );
    add(
        copies > 0,
        &format!("{copies} ranges have too few copies. The loss of another node could lose keys."),
    );
    add(
        copies == 0 && zones > 0,
        &format!(
            "{zones} ranges have their copies in too few zones. The loss of a zone could lose keys."
        ),
    );
    let is_unprotected =
        number(&status["replicas_wanted"]) == 0 || list(&status["members"]).len() < 2;
    add(
        is_unprotected,
        "There are no replicas. A node's keys are lost with it.",
    );
    let lag_ms = list(&overview["nodes"])
        .iter()
        .map(|one| number(&one["lag_ms"]))
        .max()
        .unwrap_or(0);
    add(
        lag_ms > LAG_MS_MAX,
        &format!(
            "Replicas are up to {} s behind. A failover would lose those writes.",
            lag_ms / 1_000
        ),
    );
    let missing = number(&overview["missing_nodes"]);
    add(
        missing > 0,
        &format!("These statistics do not include {missing} of the nodes."),
    );
    add(
        !list(&status["detours"]).is_empty(),
        "Some nodes reach each other only through a third.",
    );
    add(
        !list(&status["unreachable"]).is_empty(),
        "This node can't connect to some members, so commands on their keys fail here.",
    );
    risks
}
