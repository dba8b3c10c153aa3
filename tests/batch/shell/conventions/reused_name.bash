piecework submit --name again --host -- sh -c 'until [ -e go ]; do sleep 0.1; done; echo first'
exits 2 piecework submit --name again --host -- echo early
touch go
piecework wait again
first=$(piecework get job/again -o 'jsonpath={.metadata.uid}')

rm go
piecework rerun again --detach
exits 2 piecework submit --name again --host -- echo early
grep 'has not finished' err
touch go
piecework wait again

exits 2 piecework submit --name again --after typo --host -- true
exits 2 piecework submit --name again --after again --host -- true
piecework get job/again -o 'jsonpath={.metadata.uid}' | equals "$first"

exits 0 piecework submit --name again --host -- echo second
grep 'only in the history; see `piecework history -o wide' err
piecework history -o wide | grep "$first"
piecework wait again
piecework results again | equals second
piecework results "$first" | equals first

# The name still means the Job of this directory, which is no longer on the server.
mkdir other
(cd other && piecework submit --name again --host -- sleep 1000)
for command in delete get describe; do
  exits 2 piecework "$command" again
  grep 'only in the history' err
done
piecework results again | equals second
(cd other && exits 2 piecework submit --check --name again --host -- true && piecework delete again)
