cat >> k8s/shop.yaml <<'END'
      initContainers:
      - name: wait
        image: busybox
        command: [sh, -c, 'trap exit TERM; echo waiting for bd; sleep 1000 & wait']
END
piecework run k8s --only job/migrate > run.out & run=$!
eventually 'grep "waiting for bd" run.out'
piecework why migrate > why
grep -A1 'init container wait of pod/migrate-.* is still running' why | grep '| waiting for bd'
piecework logs migrate | equals 'waiting for bd'
piecework logs -f migrate > followed &
eventually 'grep "waiting for bd" followed'
kill $run
exits 130 wait $run
piecework logs migrate | equals 'waiting for bd'
sh -c "$(grep -o 'piecework logs pod/.*' why)" | equals 'waiting for bd'
