# Runs the stages of .ci/run, and reports their results and times. The caller sets $scratch to a folder.

say() { echo "ci: $*" >&2; }

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

row() { printf '%6s %6s %6s  %-6s  %s\n' "$@"; }

# Run a command, print its output in one piece, and record its result.
stage() {
    local log user system started=$SECONDS result=passed TIMEFORMAT='%0U %0S'
    log=$(mktemp "$scratch/log.XXXX")
    say "started: $*"
    echo "$*" >"$log.running"
    { time ("$@" >"$log" 2>&1) || result=FAILED; } 2>"$log.cpu"
    rm "$log.running"
    # The shell's report of a fatal signal comes before the times.
    read -r user system < <(tail -n 1 "$log.cpu")
    {
        flock 9
        say "$result after $((SECONDS - started)) s, at $SECONDS s: $*"
        cat "$log"
        row "$(minutes "$started")" "$(minutes $((SECONDS - started)))" "$(minutes $((user + system)))" "$result" "$*" \
            >>"$scratch/rows"
        if [ "$result" = FAILED ]; then
            echo "$*" >>"$scratch/failed"
            # The filter drops the conformance suite's lines of passed cases.
            { echo "ci: the end of: $*"; sed '/^PASS /d' "$log" | tail -n 25; } >>"$scratch/endings"
        elif tail -n 1 "$log" | grep -q '[0-9] passed'; then
            { echo "ci: $*"; tail -n 1 "$log"; } >>"$scratch/counts"
        fi
    } 9>"$scratch/lock"
}

# Run the named functions in this order, two at a time. A third would starve the real-time tests.
two_at_a_time() {
    local taken lane pids=()
    taken=$(mktemp -d "$scratch/taken.XXXX")
    for lane in 1 2; do
        (
            # A shell makes its background jobs ignore these signals, which tests send to their processes.
            trap - INT QUIT
            for step in "$@"; do
                if mkdir "$taken/$step" 2>/dev/null; then "$step"; fi
            done
        ) &
        pids+=($!)
    done
    for lane in "${pids[@]}"; do
        wait "$lane" || echo "a step of: $*" >>"$scratch/failed"
    done
}

# Print the test counts, the failures and the table of times. Fail if a stage has failed.
report() {
    touch "$scratch"/{counts,endings,failed,rows}
    cat "$scratch/counts" "$scratch/endings"
    sed 's/^/ci: failed: /' "$scratch/failed"
    local result=passed
    [ ! -s "$scratch/failed" ] || result=FAILED
    row start time CPU result stage
    sort --stable --field-separator=: --key=1,1n --key=2,2n "$scratch/rows"
    row "" "$(minutes "$SECONDS")" "" "$result" "the whole run"
    [ "$result" = passed ]
}

# Report a run that a signal has stopped, with the last output of the stages that were running.
report_stop() {
    local mark
    for mark in "$scratch"/log.*.running; do
        [ ! -e "$mark" ] || { echo "ci: stopped during: $(cat "$mark")"; tail -n 25 "${mark%.running}"; } >>"$scratch/endings"
    done
    echo "stopped by a signal" >>"$scratch/failed"
    report || true
}
