for batch in '' '--batch 2'; do
    run="piecework run --image busybox --here --array 1 $batch"
    echo data > a.csv
    exits 1 $run -- mv a.csv ..
    grep 'Read-only' err; grep data a.csv
    exits 1 $run -- mkdir ../../results
    exits 0 $run -- touch /tmp/scratch /etc/scratch kept
    # A home directory stays writable.
    exits 0 $run -e HOME -- mkdir ../.cache
    exits 1 $run -e HOME -- mv a.csv ..
    grep "a copy is in $PWD/rescued-" err; grep data rescued-*/$HOME/a.csv
    mkdir -p ../results
    exits 0 $run --mount ../results:$HOME/results -- touch ../results/a
    rm -r kept rescued-* ../results/a
done
