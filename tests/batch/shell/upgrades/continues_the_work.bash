compare_results() { # compare_results DIR
  for name in sweep local; do
    exits 1 piecework results $name --dir "$1/$name"
    exits 1 piecework results $name > /dev/null
    mv out "$1/$name.out"
  done
  (cd "$1" && find . -type f | sort | xargs sha256sum) | diff - ../results.sha256
}
compare_results stopped
grep 'personal server is stopped' err
piecework image list | grep 'tiny.*1'

piecework wait "$(piecework submit --host -- true)"
compare_results started

piecework cancel too-large
piecework wait waiting
equals once < ../runs-waiting
piecework resume reader
piecework wait reader
piecework results reader | equals kept
run=$(piecework trigger nightly)
piecework wait "$run"
piecework results "$run" | equals scheduled

touch ../fixed-2
exits 0 piecework submit --name sweep --resume --host --upload project --collect 'out/*' \
  --array 1-4 -- sh item.sh {} sweep
grep '2 of 4 done' err
exits 1 piecework wait sweep
touch ../fixed-4
piecework rerun sweep --failed > /dev/null
sort ../runs-sweep | xargs | equals '1 2 2 3 4 4 4'
piecework results sweep --dir all
cat all/out/{1,2,3,4}.txt | xargs | equals '1 1 2 1 2 3 1 2 3 4'

rm out
# The unpacked sample is another directory than the one in which it ran.
piecework rerun local --failed --stale keep > /dev/null
sort ../runs-local | xargs | equals '1 2 2 3 4 4'
piecework results local | grep -ao 'item [1-4]' | xargs | equals 'item 1 item 2 item 3 item 4'
