resume() { piecework run --name $1 --resume --host -j2 --each-line ~/$1 "${@:2}"; }
add() { for name in "${@:2}"; do echo $name | tee $name >> ~/$1; done; }
refuses() { exits 2 "${@:2}"; grep -F "$1" err; }
echo earlier > log
echo 'echo $1 >> $2' > logger.sh
edit() { resume edit -- sed -i s/^/x/ {}; }
zip() { resume zip -- gzip {}; }
log() { resume log -- sh logger.sh {} log; }
copy() { resume copy --shell -- '[ {} != c2 ] || echo {} >> rare; cat {} > {}.tmp; mv {}.tmp {}.out'; }
for numbers in '1 2 3' 4 ''; do
    for work in edit zip log copy; do
        for number in $numbers; do add $work ${work:0:1}$number; done
        $work
    done
done
cat e1 e4 | xargs | equals 'xe1 xe4'
wc -l < log | equals 5

# The user's changes of the same files count.
echo mine >> e2
refuses 'e2 has changed (1 item)' edit
gunzip z3.gz
refuses 'z3 has changed (1 item)' zip
rm log
refuses 'log was deleted (4 items)' log
rm c4.out
refuses 'c4.out was deleted (1 item)' copy
