//! `pontoon why`.

use pontoon_proto::v1::{CureCommand, Level, StepKind, WhyResponse, WhyStep};

use super::{name, section, table};

/// Formats the verdict, the steps and their cures.
pub(crate) fn walk(answer: &WhyResponse) -> String {
    let cures: String = answer.steps.iter().rev().filter(|step| !step.cure.is_empty()).map(cure).collect();
    let verdict = match answer.works {
        false => "failure",
        true if answer.steps.last().is_some_and(|last| last.level() == Level::Unspecified) => "unknown",
        true if cures.is_empty() => "ok",
        true => "warning",
    };
    let rows = answer.steps.iter().map(|step| {
        let result = if step.level() == Level::Unspecified { "unknown".to_owned() } else { name::<Level>(step.level) };
        [name::<StepKind>(step.kind), result, step.evidence.clone()]
    });
    let steps = table(&["STEP", "RESULT", "EVIDENCE"], rows);
    format!("{verdict}: {}\n\n{steps}{}", answer.summary, section("What to do", &cures))
}

fn cure(step: &WhyStep) -> String {
    let command = |CureCommand { node_name, line }: &CureCommand| match node_name.as_str() {
        "" => format!("  {line}\n"),
        node => format!("  on {node}: {line}\n"),
    };
    format!("- {}\n{}", step.cure, step.commands.iter().map(command).collect::<String>())
}
