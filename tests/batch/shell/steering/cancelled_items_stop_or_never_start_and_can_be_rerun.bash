touch go.1 go.4 go.6
start $JOB --array 1-6 -j 1 --retries 2 --max-fails 1
started 1 2
eventually "piecework why $JOB | grep '1 of 6 succeeded'"
exits 2 piecework cancel $JOB --index 7
grep 'has no item 7' err
piecework cancel $JOB --index 3 & other=$!
piecework cancel $JOB --index 5
wait $other
piecework cancel $JOB --index 1-2 | equals "job/$JOB item 2 cancelled"
exits 1 piecework wait $JOB
started 1 2 4 6
equals 2 < stopped
exits 0 piecework why $JOB
grep '3 of 6 succeeded, 3 cancelled' out
grep '3 items were cancelled: 2,3,5' out
piecework logs $JOB --all
exits 1 piecework results $JOB -o csv
cut -d, -f1,2 out | grep Cancelled | xargs | equals '2,Cancelled 3,Cancelled 5,Cancelled'

touch go.{1..6}
piecework rerun $JOB --failed
piecework wait $JOB
piecework results $JOB | xargs | equals '1 2 3 4 5 6'
started 1 2 2 3 4 5 6
