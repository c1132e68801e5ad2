//! `pontoon why`.

use pontoon_proto::v1::{CureCommand, Level, StepKind, WhyResponse, WhyStep};

use super::{name, section, table};

/// Formats the verdict, the steps and their cures.
pub(crate) fn explanation(answer: &WhyResponse) -> String {
    let cures: String = answer.steps.iter().rev().filter(|step| !step.cure.is_empty()).map(cure).collect();
    let verdict = if !answer.works {
        "failure"
    } else if answer.steps.last().is_some_and(is_unknown) {
        "unknown"
    } else if cures.is_empty() {
        "ok"
    } else {
        "warning"
    };

    let rows = answer.steps.iter().map(|step| {
        let result = if is_unknown(step) { "unknown".to_owned() } else { name::<Level>(step.level) };
        [name::<StepKind>(step.kind), result, step.evidence.clone()]
    });
    let steps = table(&["STEP", "RESULT", "EVIDENCE"], rows);

    format!("{verdict}: {}\n\n{steps}{}", answer.summary, section("What to do", &cures))
}

fn is_unknown(step: &WhyStep) -> bool {
    step.level() == Level::Unspecified
}

/// Formats the cure of a step, with a line for each command.
fn cure(step: &WhyStep) -> String {
    let mut text = format!("- {}\n", step.cure);
    for CureCommand { node_name, line } in &step.commands {
        if node_name.is_empty() {
            text += &format!("  {line}\n");
        } else {
            text += &format!("  on {node_name}: {line}\n");
        }
    }
    text
}
