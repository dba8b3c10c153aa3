schedule() { piecework submit --name backup --schedule @yearly --host "$@" -- pwd; }
schedule --timeout 2h --retries 1 --on-failure cat -e A=1 -e B=2
mkdir other
(cd other && exits 2 schedule && grep "it belongs to $HOME/work;" err)
piecework results "$(run=$(piecework trigger backup) && piecework wait "$run" >&2 && echo "$run")" |
  equals "$HOME/work"

piecework update backup --timeout 4h --schedule '30 3 * * *'
line=$(piecework why backup | sed -n 's/^to submit it again: //p')
[[ $line = *"--schedule '30 3 * * *' --host --retries 1 --timeout 4h --on-failure cat "* ]]
piecework get cronjob/backup -o yaml | grep 'activeDeadlineSeconds: 14400'
(cd other && exits 0 bash -c "$line" && grep 'backup replaced' err && ! grep '^  [a-z]* --' err)

exits 0 schedule --retries 2 --memory 1Gi -e B=2 --array 1-3
grep -x '  drops --env A, --on-failure, --timeout' err
grep -x '  changes --retries' err
grep -x '  adds --memory' err
grep -x '  changes the number of items from 1 to 3' err

cat > cron.yaml <<'END'
apiVersion: batch/v1
kind: CronJob
metadata: {name: purge}
spec:
  schedule: '@yearly'
  suspend: true
  jobTemplate:
    spec:
      template:
        spec: {restartPolicy: Never, containers: [{name: c, image: busybox}]}
END
for command in submit 'run --attach'; do
  exits 0 piecework $command cron.yaml
  grep 'purge created; to run it now: piecework trigger purge' err
  piecework get jobs -o name > names
  exits 1 grep purge names
  piecework delete cronjob/purge
done
