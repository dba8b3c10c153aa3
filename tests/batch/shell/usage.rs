//! The recorded usage of commands.

use piecework_harness::host_test;

use super::{Account, Mode, Shell};

#[host_test(Root)]
fn peak_memory_sums_processes_and_omits_the_page_cache(mode: Mode) {
    Shell::with_busybox(Account::Root).check_in_mode(
        mode,
        r#"
        truncate -s 200M sparse
        # The pause holds the memory for several sampling periods.
        piecework run --name a $MODE --array 0-0 -- sh -c 'dd if=sparse of=/dev/null bs=64k
            for i in 1 2 3; do dd if=/dev/zero bs=20M count=1 | sleep 2 & done; wait'
        peak=$(piecework history a -o json | grep -oP '"peakMemoryBytes": ?\K\d+' | tail -1)
        (( peak >> 20 >= 55 && peak >> 20 < 150 ))
        "#,
    );
}
