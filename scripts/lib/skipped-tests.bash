# Finds the tests that cannot run on this host, for scripts/test. The caller's array `build` holds
# Cargo's options. Tests are passed around as lines of `NAME<tab>requires WHAT`.

# list_ignored FILTERSET: prints the names of the ignored tests in NEXTEST_PROFILE that it selects.
list_ignored() {
  # shellcheck disable=SC2154
  cargo nextest list "${build[@]}" --cargo-quiet --run-ignored only --message-format oneline \
    -E "$1" | cut -d' ' -f2-
}

# Prints the integration tests whose requirements are not met (testing/harness).
list_skipped_integration_tests() {
  local name reason
  local -A reasons
  while IFS=$'\t' read -r name reason; do reasons[$name]=$reason; done < <(
    cargo test "${build[@]}" --quiet --test '*' -- --list 2>&1 |
      sed -nE 's/^skipping (.*): (requires .*)/\1\t\2/p'
  )
  list_ignored 'kind(test)' |
    while read -r name; do printf '%s\t%s\n' "$name" "${reasons[$name]:-gives no reason}"; done
}

# Prints the unit tests with `#[ignore = "requires ..."]`. Rust's harness shows that text only when
# it is asked to run such a test.
list_host_unit_tests() {
  local names
  mapfile -t names < <(list_ignored 'not kind(test)')
  cargo test "${build[@]}" --lib --bins -- --color never --exact "${names[@]}" 2>/dev/null |
    sed -nE 's/^test (.*) \.\.\. ignored, (.*)/\1\t\2/p'
}

# is_met REASON: checks the requirement of a unit test. A test with any other reason is run.
is_met() {
  case $1 in
    'requires root'*) unshare --uts true 2>/dev/null ;;
    'requires PostgreSQL') compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null ;;
    'requires etcd') command -v etcd >/dev/null ;;
    'requires docker-registry'*) command -v docker-registry >/dev/null ;;
  esac
}

# summarize_skipped FILE: prints each reason with its number of tests and their suites.
summarize_skipped() {
  local count reason
  cut -f2 "$1" | sort | uniq -c | sort -rn | while read -r count reason; do
    printf '%5d %s\n' "$count" "$reason"
    awk -F'\t' -v reason="$reason" '$2 == reason { print $1 }' "$1" |
      sed -E 's/::smoke::/::/; s/^([^:]+(::[^:]+)?)::.*/\1/' | sort -u | paste -sd' ' |
      fold -sw 92 | sed 's/^/        /'
  done
}
