//! Names that the next run of a container will not have. No engine tells whether it has generated a name.

/// First words of the names that Docker and podman generate, such as `gifted_sanderson`.
const ADJECTIVES: &str = "admiring adoring affectionate agitated amazing angry awesome beautiful blissful bold boring \
    brave busy charming clever compassionate competent condescending confident cool cranky crazy dazzling determined \
    distracted dreamy eager ecstatic elastic elated elegant eloquent epic exciting fervent festive flamboyant focused \
    friendly frosty funny gallant gifted goofy gracious great happy hardcore heuristic hopeful hungry infallible \
    inspiring intelligent interesting jolly jovial keen kind laughing loving lucid magical modest musing mystifying \
    naughty nervous nice nifty nostalgic objective optimistic peaceful pedantic pensive practical priceless quirky \
    quizzical recursing relaxed reverent romantic sad serene sharp silly sleepy stoic strange stupefied suspicious \
    sweet tender thirsty trusting unruffled upbeat vibrant vigilant vigorous wizardly wonderful xenodochial youthful \
    zealous zen";
/// Second words that people choose, as in `elastic_search`. The engines take a surname.
const NOUNS: [&str; 9] = ["agent", "api", "app", "db", "job", "search", "server", "web", "worker"];
/// Start of the names of the steps of `podman build`.
const BUILD_PREFIX: &str = "buildah-";
/// Length from which a hexadecimal number counts as an id or a time. A port in a name is shorter.
const MIN_ID_DIGITS: usize = 8;

/// Returns whether a name is random, or has the id of one run, as with Nomad and the runners of CI.
pub(crate) fn is_generated(name: &str) -> bool {
    let is_id = |part: &str| {
        part.len() >= MIN_ID_DIGITS
            && part.chars().all(|c| c.is_ascii_hexdigit())
            && part.contains(|c: char| c.is_ascii_digit())
    };
    name.starts_with(BUILD_PREFIX) || is_random(name) || name.split(['-', '_', '.']).any(is_id)
}

/// Returns whether an engine or podman-compose has drawn the name.
pub(crate) fn is_random(name: &str) -> bool {
    has_random_words(name) || is_temporary(name)
}

fn has_random_words(name: &str) -> bool {
    let Some((first, second)) = name.split_once('_') else { return false };
    // After a collision, an engine appends a digit.
    let second = second.strip_suffix(|c: char| c.is_ascii_digit()).unwrap_or(second);

    let is_surname = !second.is_empty() && second.chars().all(|c| c.is_ascii_lowercase()) && !NOUNS.contains(&second);
    is_surname && ADJECTIVES.split(' ').any(|adjective| adjective == first)
}

/// Returns whether a name has the form of `podman-compose run`: `PROJECT_SERVICE_tmpNUMBER`.
fn is_temporary(name: &str) -> bool {
    name.rsplit_once("_tmp").is_some_and(|(start, number)| start.contains('_') && number.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_engines_and_runners_differ_from_those_of_people() {
        let generated = "wonderful_poincare zen_wu7 buildah-buildah1671711050 shop-web-run-87bd01c2a9e4 shop_web_tmp417 \
                         shop-web-5f1c09aa runner-x-project-7-concurrent-0-3a9f0c1d2b4e5f60-build backup_20270104";
        let chosen = "db nightly_backup elastic_search shop_web_1 shop-web-12 redis-16379 happy_ data_tmp1 deadbeef";

        for (names, expected) in [(generated, true), (chosen, false)] {
            for name in names.split(' ') {
                assert_eq!(is_generated(name), expected, "{name}");
            }
        }
    }
}
