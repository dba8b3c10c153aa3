trap 'squeue; tail -n 30 slurm-*.out ~/server.log' EXIT
running() { squeue --noheader --states=running --format=%i; }
await_end() { eventually "! squeue --noheader --format=%i | grep -x $1"; }
# Slurm needs up to 30 s to notice.
expire() { scontrol update job $1 EndTime=now+1; }
crash() { kill -KILL $(pgrep -o -x -f 'piecework agent --temporary'); }
end_allocation() {
    await_items 1
    job=$(running)
    $1 $job
    await_end $job
    rm ~/waiting/*
}
compare() { cmp ~/shell/output $1; diff -r ~/shell/out out; rm -r out $1; }
allow 12
mkdir ~/shell
(cd ~/shell; for item in {1..12}; do ../work/fit.sh $item; done > output)

allow 4
. ~/single
end_allocation scancel
allow 12
. ~/single
eventually '[ -z "$(squeue --noheader)" ]'
compare fit.out

. ~/server &> ~/server.log &
eventually 'grep ready ~/server.log'
allow 4
. ~/submit
end_allocation expire
allow 8
eventually 'piecework get job sweep | grep 8/12'
find ~/waiting -type f -delete
end_allocation crash
allow 12
. ~/results
mv saved/out .
compare sweep.out
piecework get nodes -o name | wc -l | equals 1
. ~/shared
compare shared.out
