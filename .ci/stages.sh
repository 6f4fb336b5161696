# Runs the stages of .ci/run, and reports their results and times. The caller sets $scratch to a folder,
# and $listing to true if the stages are only to be printed.

say() { echo "ci: $*" >&2; }

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

row() { printf '%6s %6s %6s  %-6s  %s\n' "$@"; }

# Print a command as a shell would read it.
quoted() {
    local word words=()
    for word in "$@"; do
        if [[ $word =~ ^[[:alnum:]_./=:,-]+$ ]]; then
            words+=("$word")
        elif [[ $word =~ ^([A-Z_]+=)([^\"\$\`\\!]*)$ ]]; then
            words+=("${BASH_REMATCH[1]}\"${BASH_REMATCH[2]}\"")
        else
            words+=("${word@Q}")
        fi
    done
    echo "${words[*]}"
}

# Run a command, print its output in one piece, and record its result.
stage() {
    local name log user system started=$SECONDS result=passed TIMEFORMAT='%0U %0S'
    name=$(quoted "$@")
    if $listing; then
        echo "${name#as_user }"
        return
    fi
    log=$(mktemp "$scratch/log.XXXX")
    say "started: $name"
    echo "$name" >"$log.running"
    { time ("$@" >"$log" 2>&1) || result=FAILED; } 2>"$log.cpu"
    rm "$log.running"
    # The shell's report of a fatal signal comes before the times.
    read -r user system < <(tail -n 1 "$log.cpu")
    {
        flock 9
        say "$result after $((SECONDS - started)) s, at $SECONDS s: $name"
        cat "$log"
        row "$(minutes "$started")" "$(minutes $((SECONDS - started)))" "$(minutes $((user + system)))" "$result" "$name" \
            >>"$scratch/rows"
        if [ "$result" = FAILED ]; then
            echo "$name" >>"$scratch/failed"
            # The filter drops the conformance suite's lines of passed cases.
            { echo "ci: the end of: $name"; sed '/^PASS /d' "$log" | tail -n 25; } >>"$scratch/endings"
        elif tail -n 1 "$log" | grep -q '[0-9] passed'; then
            { echo "ci: $name"; tail -n 1 "$log"; } >>"$scratch/counts"
        fi
    } 9>"$scratch/lock"
}

# Run a function that prepares later stages, unless it has run. Wait for it if it is running.
once() {
    [ ! -e "$scratch/once.$1" ] || return 0
    if $listing; then return; fi
    {
        flock 8
        # A program that outlives the function must not hold the lock.
        [ -e "$scratch/once.$1" ] || "$1" 8>&-
        touch "$scratch/once.$1"
    } 8>"$scratch/lock.$1"
}

has_failed() { [ -s "$scratch/failed" ]; }

# Run the named functions in this order, two at a time. A third would starve the real-time tests.
two_at_a_time() {
    local taken lane step pids=()
    if $listing; then
        for step in "$@"; do "$step"; done
        return
    fi
    taken=$(mktemp -d "$scratch/taken.XXXX")
    for lane in 1 2; do
        (
            # A shell makes its background jobs ignore these signals, which tests send to their processes.
            trap - INT QUIT
            for step in "$@"; do
                if mkdir "$taken/$step" 2>/dev/null; then
                    "$step"
                elif [ ! -d "$taken/$step" ]; then
                    say "cannot start $step; is $scratch full?"
                    exit 1
                fi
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
    ! has_failed || result=FAILED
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
