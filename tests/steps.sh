# shellcheck shell=bash
# Runs steps in turn and beside each other, and prints their times. The caller sets `logs` to a folder.

: "${logs:?}"
lanes=()

# Runs a command, and records its result and its times: `step NAME COMMAND…`.
step() {
  local status=0 TIMEFORMAT='%0R %0U %0S' wall user system
  printf '\n=== %s\n' "$1"
  # Without the subshell, the time would include the lanes that end meanwhile.
  (time "${@:2}" 2>&3) 3>&2 2>"$logs/$1.time" || status=$?
  read -r wall user system <"$logs/$1.time"
  printf '%-17s %-7s %6d %11d\n' "$1" "$([[ $status -eq 0 ]] && echo passed || echo FAILED)" "$wall" $((user + system)) >>"$logs/steps"
  return "$status"
}

# Runs a function in the background. Without `niceness`, it gets only the processor time that the tests leave. `join`
# prints the output.
beside() {
  # Without the trap, a background job would ignore Ctrl-C. The process id keeps the logs of two runs apart.
  (trap - INT && renice --priority "${niceness:-19}" --pid "$BASHPID" >/dev/null && "$@") >"$logs/lane-$$-${#lanes[@]}" 2>&1 &
  lanes+=($!)
}

join() {
  local lane status=0
  for lane in "${!lanes[@]}"; do
    wait "${lanes[lane]}" || status=1
    cat "$logs/lane-$$-$lane"
  done
  lanes=()
  return "$status"
}

summary() {
  join || true
  printf '\n%-17s %-7s %6s %11s\n' step result wall/s processor/s
  cat "$logs/steps"
  printf '%-25s %6d\n' total "$SECONDS"
}
