refuses() { exits 2 "${@:2}"; grep -F "$1" err; }
resume() { piecework run --name t --resume -k --host --array 1-2 "$@" --shell -- 'show {} $RATE'; }
mkdir ~/bin project
cd project
PATH=~/bin:$PATH
printf '#!/bin/sh\necho "$@"\n' > ~/bin/say
chmod +x ~/bin/say
show() { say "$@" $UNIT; }
export -f show
export RATE=secret1 UNIT=s
resume
OTHER=1 SLURM_JOB_ID=7 resume | xargs | equals '1 secret1 s 2 secret1 s'
piecework history t --manifest | { ! grep secret1; }
RATE=secret2 refuses '$RATE has changed (2 items)' resume
UNIT=m refuses '$UNIT has changed' resume
(unset UNIT; refuses '$UNIT has changed' resume)
(show() { say $UNIT; }; refuses 'the function show has changed' resume)
echo 'true' >> ~/bin/say
refuses 'the program say has changed' resume
RATE=2 resume --stale rerun | xargs | equals '1 2 s 2 2 s'
cd ..
rm -r project
mkdir project
cd project
RATE=2 refuses 'the directory has changed' resume

trap 'piecework server --stop' EXIT
parts() { piecework submit --name parts --resume --host --array 1-$1 --shell -- 'echo {} > {}.out'; }
sum() { piecework submit --name sum --resume --after parts --host "$@" --shell -- 'cat *.out | wc -l'; }
for _ in first unchanged; do
    parts 2
    sum
    piecework wait sum parts
done
parts 3
refuses 'job/parts has changed (1 item)' sum
sum --stale rerun
piecework wait sum
piecework results sum | equals 3
