//! The warnings below the verdict, each with its title, its evidence and its cure.

use maud::{Markup, html};
use pontoon_proto::v1::Problem;

use super::PageView;
use super::parts::{counted, fold};
use crate::http::page::route::Screen;

/// Number of warnings that the overview shows unfolded.
const OPEN_WARNINGS: usize = 4;

impl PageView<'_> {
    /// Renders the warnings. `shown_cure`: the cure of the verdict, which no warning repeats.
    pub(super) fn problems(&self, shown_cure: &str) -> Markup {
        let all = &self.status.problems;
        let mut sorted = Vec::from_iter(all);
        // The consequences come last, and the warnings of one kind stand together.
        sorted.sort_by_key(|problem| {
            (!problem.cause.is_empty(), all.iter().position(|first| first.code == problem.code))
        });

        let causes = sorted.iter().filter(|problem| problem.cause.is_empty()).count();
        let open = if self.location.screen == Screen::Overview { causes.min(OPEN_WARNINGS) } else { 0 };
        let (open, folded) = sorted.split_at(open);
        let summary = counted(folded.len(), if open.is_empty() { "warning" } else { "more warning" });

        html! {
            @if !open.is_empty() { (list(open, shown_cure)) }
            @if !folded.is_empty() { (fold("warnings", &summary, list(folded, shown_cure))) }
        }
    }
}

/// Renders each kind under one title. Neighbours share an equal cure.
fn list(problems: &[&Problem], shown_cure: &str) -> Markup {
    html! {
        ul.warnings {
            @for kind in problems.chunk_by(|one, next| one.code == next.code) {
                li {
                    p { b { (kind[0].title) } " " small { code { (kind[0].code) } } }
                    @for alike in kind.chunk_by(|one, next| one.cure == next.cure) {
                        @for problem in alike { p { (problem.located()) } }
                        @let cure = &alike[0].cure;
                        @if !cure.is_empty() && cure != shown_cure { p { b { "Cure: " } (cure) } }
                    }
                }
            }
        }
    }
}
