replace() {
    printf '%s\n' a$1 b$1 | WORD=$1 exits 0 schedule --host -j 1 --each-line - --shell -- \
        'until [ -e go ]; do sleep 0.1; done; echo {} $WORD'
}
piecework run --name backup --host -- echo trial
# This pause separates the creation times, which have whole seconds.
sleep 1
replace 1
grep 'as they are now' err
piecework trigger backup
exits 2 piecework trigger backup
exits 2 piecework cancel backup
grep 'write job/backup-run-1.*delete cronjob/backup' err
piecework suspend backup
for version in 2 3 4; do replace $version; done
grep 'cronjob/backup replaced' err
grep 'stays paused' err
# Those of the active run, and of the last two versions.
count secrets | equals 3
count configmaps | equals 3
touch go
piecework wait backup
piecework results backup | xargs | equals 'a1 1 b1 1'
piecework wait "$(piecework trigger backup)"

piecework delete cronjob/backup
eventually '[ $(count secrets)$(count configmaps)$(count jobs) = 000 ]'
piecework results backup | xargs | equals 'a4 4 b4 4'
exits 0 piecework why backup
grep 'is deleted' err
exits 2 piecework history cronjob/typo

schedule --dry-run --host -- true | piecework apply -f -
exits 2 schedule --host -- true
grep 'comes from a manifest' err
count secrets | equals 0
# The names of the deleted runs still select their records.
piecework trigger backup | equals backup-run-3
