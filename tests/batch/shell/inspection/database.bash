# suggestion FILE PATTERN: prints the first suggested command that matches.
suggestion() { grep -o -m1 "piecework $2.*" "$1"; }

piecework run k8s 2> run.err & run=$!
eventually 'grep "press Ctrl-C" run.err'
grep 'exit code 3' run.err
grep 'next retry in' run.err
kubeconfig=$(grep -oP -- '--kubeconfig \K.*' run.err)
kubectl --kubeconfig "$kubeconfig" exec -n shop db-0 -- ls /tmp/up
piecework get --kubeconfig "$kubeconfig" -n shop statefulsets | grep db
sh -c "$(suggestion run.err 'logs pod/db-0')" | equals 'syntax error'
piecework logs db-0 | equals 'syntax error'
eventually 'piecework logs seed | grep seeded'
piecework get job/migrate | grep migrate
exits 0 piecework get pods -n shop
grep -F -e "add --kubeconfig $kubeconfig" err
piecework server --stop
kill $run
exits 130 wait $run
sh -c "$(suggestion run.err 'logs pod/db-0')" | equals 'syntax error'
piecework logs seed | equals seeded

sed -i 's/syntax error/second error/' k8s/shop.yaml
exits 1 piecework run k8s --set "$(grep -oP -- '--set \K.*' run.err)"
mv err run.err
sh -c "$(suggestion run.err 'logs pod/db-0')" | equals 'second error'
sh -c "$(suggestion run.err 'logs job/')" | equals 'migration failed'
piecework logs migrate --all | equals 'migration failed'
piecework why | grep 'piecework logs pod/db-0 -n shop'

sed -i 's/second error/third error/' k8s/shop.yaml
mkdir elsewhere; cd elsewhere
exits 1 sh -c "$(suggestion ../run.err rerun) --quiet"
equals 'migration failed' < out
exits 1 grep -e --kubeconfig <<< "$(cat err)"
piecework logs db-0 | equals 'third error'

sed 's/namespace: shop/namespace: test/' ../k8s/shop.yaml > test.yaml
exits 1 piecework run test.yaml --set job:spec.backoffLimit=0
for command in 'why migrate' 'logs db-0'; do
    exits 2 piecework $command
    grep 'add -n shop or -n test' err
done
