#!/usr/bin/env bash
# Checks the links of a built site: `docs/links.sh SITE`. Fails if a link misses its file or its heading, or if a redirect of
# book.toml leads nowhere.
set -euo pipefail
export LC_ALL=C

cd "$1"

# Prints `PAGE TEXT` for each match of a pattern. The print view only repeats the other pages.
matches() {
  { grep -roP --include='*.html' --exclude=print.html "$1" || true; } | sed 's/:/ /' | sort -u
}

# Prints each fact about the site as `KIND PAGE [VALUE…]`.
facts() {
  find . -type f -printf 'file %P\n'
  matches ' id="\K[^"]+' | sed 's/^/id /'
  matches ' (href|src)="\K[^":]+(?=")' | sed 's/^/link /'
  matches '[{,]"#\K[^"]+":"[^"]+' | sed 's/^/moved-heading /; s/":"/ /'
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

    $1 == "file" { exists[$2] }
    $1 == "id" { exists[$2 "#" $3] }
    $1 == "link" && $3 != "#" && !(resolve($2, $3) in exists) { print $2 ": the link " $3 " is broken" }
    $1 == "moved-heading" {
      if (!(resolve($2, $4) in exists)) print $2 "#" $3 ": the redirect to " $4 " is broken"
      if (($2 "#" $3) in exists) print $2 "#" $3 ": a redirect hides this heading"
    }
  '
}

found=$(facts | problems | sort -u)
[[ -z $found ]] || { printf 'docs: broken links:\n%s\n' "$found" >&2; exit 1; }
