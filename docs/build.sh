#!/usr/bin/env bash
# Builds the documentation site: `docs/build.sh PONTOON FOLDER`. PONTOON is the program whose help texts become a page.
set -euo pipefail

pontoon=$(realpath "$1")
site=$(realpath "$2")
source=$site.source
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Prints the help text of a command, and then of its subcommands.
describe() {
  local help subcommand
  help=$("$pontoon" "$@" --help)
  [[ $# -eq 0 ]] || help=${help%%Global options:*}
  printf '\n## pontoon%s\n\n```text\n%s\n```\n' "${*:+ $*}" "$help"
  # The commands can stand in several groups. An example has only one blank after its first word.
  for subcommand in $(sed -n '/^Usage:/,$s/^  \([a-z][a-z-]*\)  .*/\1/p' <<<"$help"); do
    describe "$@" "$subcommand"
  done
}

# The pages keep their places, so that their links stay valid.
rm -rf "$source" "$site"
mkdir -p "$source"
cp -r ./*.md docs "$source"
sed '/(cli.md)/a\    - [All commands and options](commands.md)' docs/SUMMARY.md |
  sed 's|](\([^)]\)|](docs/\1|; s|docs/\.\./||' >"$source/SUMMARY.md"
{
  printf '# All commands and options\n\nThe option `--help` prints the same texts.\n'
  describe
} >"$source/docs/commands.md"

# The site has no other files of the repository, so links to these files become text.
others=$(ls -A | grep -v -e '^docs$' -e '\.md$' | paste -sd'|' | sed 's/\./\\./g')
find "$source" -name '*.md' -exec sed -Ei "s#\[([^]]*)\]\((\.\./)*($others)(/[^)]*)?\)#\1#g" {} +

# mdBook does not know a link to README.md, whose page is index.html.
find "$source" -name '*.md' -exec sed -Ei 's#(\]\([^)]*)README\.md#\1index.md#g' {} +
find "$source" -name README.md -execdir mv {} index.md \;

cp docs/book.toml "$source"
mdbook build --dest-dir "$site" "$source"
rm -rf "$source"

docs/links.sh "$site"
printf 'docs: open %s/index.html\n' "$site"
