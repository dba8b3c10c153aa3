sweep() { piecework run --name s --resume --host --each-line list -- cat {}; }
printf '%s\n' a b c d > list
for name in a c; do echo $name > $name; done
exits 1 sweep
echo b > b
exits 1 piecework rerun s --index 1
exits 1 piecework wait s
grep 'job/s failed: 3 of 4 succeeded' out
exits 0 piecework why s
grep '1 item failed with exit code 1: index 3 (d)$' out
grep 'Command: cat' out
piecework logs s --all | xargs | equals 'a b c'

for name in d e; do echo $name > $name; done
printf '%s\n' c e b d a > list
sweep
piecework wait s | equals 'job/s completed'
piecework logs s --all | xargs | equals 'c e b d a'
piecework logs s --index 4 --prefix | grep '^\[4 .* a$'
exits 0 piecework logs s --failed
grep 'No matching attempts of job/s\.' err
exits 2 piecework logs s --index 5

exits 1 piecework run --name silent --host -- false
exits 0 piecework logs silent --failed
grep 'No matching output of job/silent\.' err

exits 2 piecework wait s --kubeconfig missing -o json
grep '"state": "Unreachable"' out
