#!/usr/bin/env bash
# Checks the links of a built site: `docs/links.sh SITE`. Fails if a link misses its file or its heading, or if a page or a
# heading of a release leads nowhere. book.toml has the redirects.
#
# `docs/links.sh SITE --record` prints the pages and the headings, for tests/compat/COMMIT/site.txt.
set -euo pipefail
export LC_ALL=C

releases=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../tests/compat")
cd "$1"

# Prints `PAGE TEXT` for each match of a pattern. The print view only repeats the other pages.
matches() {
  grep -roP --include='*.html' --exclude=print.html "$1" | sed 's/:/ /' | sort -u
}

headings() {
  matches '<h[1-6] id="\K[^"]+'
}

# Prints each fact about the site as `KIND PAGE [VALUE…]`.
facts() {
  find . -type f -printf 'file %P\n'
  matches ' id="\K[^"]+' | sed 's/^/id /'
  matches ' (href|src)="\K[^":]+(?=")' | sed 's/^/link /'
  matches 'http-equiv="refresh" content="0; URL=\K[^"]+' | sed 's/^/moved-page /'
  matches '[{,]"#\K[^"]+":"[^"]+' | sed 's/^/moved-heading /; s/":"/ /'
  sed 's/^/released /; s/#/ /' "$releases"/*/site.txt
}

# Reads the facts, and prints the problems.
problems() {
  awk '
    function resolve(page, link,    path) {
      sub(/\?[^#]*/, "", link)
      if (link ~ /^#/) return page link

      sub(/[^\/]*$/, "", page)
      path = "/" (link ~ /^\// ? substr(link, 2) : page link)
      while (sub(/\/\.\//, "/", path) || sub(/\/[^\/.][^\/]*\/\.\.\//, "/", path));
      sub(/\/$/, "/index.html", path)
      return substr(path, 2)
    }

    # The page of a redirect passes the anchor on.
    function survives(page, anchor) {
      if (anchor == "") return page in exists
      if ((page "#" anchor) in exists || (page "#" anchor) in moved) return 1
      return page in moved && (moved[page] "#" anchor) in exists
    }

    $1 == "file" { exists[$2] }
    $1 == "id" { exists[$2 "#" $3] }
    $1 == "link" && $3 != "#" && !(resolve($2, $3) in exists) { print $2 ": the link " $3 " is broken" }
    $1 == "moved-page" { moved[$2] = resolve($2, $3) }
    $1 == "moved-heading" {
      moved[$2 "#" $3]
      if (!(resolve($2, $4) in exists)) print $2 "#" $3 ": the redirect to " $4 " is broken"
      if (($2 "#" $3) in exists) print $2 "#" $3 ": a redirect hides this heading"
    }
    $1 == "released" && !survives($2, $3) {
      print $2 ($3 == "" ? "" : "#" $3) ": a release has this address; add a redirect to docs/book.toml"
    }
  '
}

if [[ ${2-} == --record ]]; then
  headings | grep -v '^404\.html ' | awk '{ print $1; print $1 "#" $2 }' | sort -u
  exit
fi

found=$(facts | problems | sort -u)
[[ -z $found ]] || { printf 'docs: broken links:\n%s\n' "$found" >&2; exit 1; }
