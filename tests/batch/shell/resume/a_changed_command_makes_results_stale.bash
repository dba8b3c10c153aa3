resume() { piecework run --name a --resume -k --host --each x="$1" "${@:2}"; }
resume 1,2 -- echo old {x} | xargs | equals 'old 1 old 2'
resume 3,1,2 --dry-run -o commands -- echo old {x} | equals 'echo old 3'
exits 2 resume 1,2 -e TOKEN=secret -- echo old {x}
grep -e '--env TOKEN has changed (2 items)' err
exits 2 resume 3,1,2 -- echo new {x}
grep 'before: echo old {x}' err
resume 3,1,2 --stale keep -- echo new {x} | xargs | equals 'new 3 old 1 old 2'
resume 2 -- echo new {x} | equals 'old 2'
piecework results a -o csv | grep 'echo old {x}'
exits 2 resume 2 --no-history -- echo new {x}
exits 2 piecework rerun a --failed --each y=2 -- echo new {y}
resume 1,2,3 --stale rerun -- echo newer {x} | xargs | equals 'newer 1 newer 2 newer 3'
renamed() { piecework run --name a --resume --host --each y=1 "$@" -- echo {y}; }
exits 2 renamed --stale keep
renamed --stale rerun | equals 1
exits 2 piecework run --name a --stale keep --host -- true

numbered() { piecework run --name b --resume -k --host --each x="$1" -- echo {#}{x}; }
numbered a
numbered a,b | xargs | equals '0a 1b'
exits 2 numbered c,a,b
exits 2 numbered c,b

for count in 0 2 0 3; do
    seq $count | piecework run --name c --resume -k --host --each-line - --shell -- \
        'echo {} | tee -a ran' | cmp - <(seq $count)
    [ ! -e ran ] || piecework results c | cmp - <(seq $count)
done
wc -l < ran | equals 3

piecework run --name d --host -- echo old
piecework history d --manifest | grep piecework.dev/options > options
piecework run --name d --host --dry-run -- echo new | sed '/^  annotations:/r options' > d.yaml
piecework run --allow-host-processes d.yaml | equals new
exits 2 piecework run --name d --resume --host -- echo old
