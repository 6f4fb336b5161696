#!/usr/bin/env bash
# Build one of the Go tools that tools/go/go.mod pins, or one of this repository, and print where it is.
#
#   tools/gotool.sh actionlint        ->  .tools/bin/actionlint
#   tools/gotool.sh linearizability   ->  .tools/bin/linearizability, from chaos/linearizability
#   tools/gotool.sh helm              ->  .tools/bin/helm, by tools/go/helm/go.mod
#
# A module of our own instead of `go install PACKAGE@VERSION`, which pins only the tool itself: here
# go.sum holds the hash of everything below it too. A tool with a module of its own there shares no
# dependency with the others, so that neither has versions that it was not tested with.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
name=${1:-}
bin=$root/.tools/bin

module=$root/tools/go
if [ "$name" = linearizability ]; then
    module=$root/chaos/linearizability
    package=.
elif [ -n "$name" ] && [ -e "$module/$name/go.mod" ]; then
    module=$module/$name
    package=$(sed -n 's/^tool //p' "$module/go.mod")
else
    package=$(sed -n 's/^[[:space:]]*\(github\.com[^ ]*\)$/\1/p' "$module/go.mod" | grep -e "/cmd/$name\$" || true)
fi
if [ -z "$name" ] || [ -z "$package" ]; then
    echo "gotool: no tool named '$name'; tools/go/go.mod has: $(sed -n 's#^[[:space:]]*github\.com/.*/cmd/\([^ /]*\)$#\1#p' "$root/tools/go/go.mod" | tr '\n' ' ')" >&2
    exit 1
fi

target=$bin/$name
is_current() {
    [ -x "$target" ] && [ -z "$(find "$module" -type f -newer "$target")" ]
}
if is_current; then
    echo "$target"
    exit 0
fi
if ! command -v go >/dev/null; then
    echo "gotool: $name needs Go 1.27 or newer on the PATH; install Go and run the same command again" >&2
    exit 1
fi

mkdir -p "$bin"
# Two at once (parallel tests, two targets of make) build it once; the second finds it done. The move
# is last, so that no process runs an incomplete program.
exec 9>"$bin/.$name.lock"
flock 9
if ! is_current; then
    echo "gotool: building $name (a minute the first time, and some minutes for kubernetes)" >&2
    (cd "$module" && go build -trimpath -mod=readonly -o "$bin/.$name.new" "$package")
    touch "$bin/.$name.new"
    mv "$bin/.$name.new" "$target"
fi
echo "$target"
