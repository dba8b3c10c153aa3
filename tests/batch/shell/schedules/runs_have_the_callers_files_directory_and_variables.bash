printf '#!/bin/sh\necho "$WORD $(umask) $PWD" | tee archive\ntest ! -e broken\n' > backup
chmod +x backup
piecework run --name backup --host -- echo trial
# This pause separates the creation times, which have whole seconds.
sleep 1
(umask 027; WORD=kept TZ=Asia/Tokyo exits 0 schedule --host \
    --on-failure 'cat > "$WORD.part"; mv "$WORD.part" "$WORD"' -- ./backup)
grep -x backup out
grep -E 'next runs \(Asia/Tokyo\): (... ....-02-29 03:07(, |$)){3}' err
exits 2 piecework wait backup
grep 'has no run yet' err

piecework wait "$(piecework trigger backup)"
equals "kept 0027 $PWD" < archive
[ -O archive ]
for reader in 'logs backup' 'logs cronjob/backup --all' 'results backup'; do
    piecework $reader | equals "kept 0027 $PWD"
done

touch broken
piecework trigger backup
exits 1 piecework wait backup
eventually grep backup-run-2 kept
exits 0 piecework why backup
grep 'The next run is due' out
grep 'exit code 1' out
rm broken
piecework wait "$(piecework rerun backup-run-2 --detach)"
piecework history backup | awk '{print $1, $2}' | xargs |
    equals 'NAME STATUS backup-run-2 Complete backup-run-1 Complete'

piecework wait "job/$(piecework submit --name backup --host -- true)"
exits 2 piecework wait backup
grep 'write job/backup or cronjob/backup' err
