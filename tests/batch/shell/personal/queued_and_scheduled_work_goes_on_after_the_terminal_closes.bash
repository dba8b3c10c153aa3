        mkdir documents backups
        echo precious > documents/thesis
        cat > typed <<'TYPED'
            set -ex
            piecework submit --name first --host --cpus all -- sh -c "$GATE; echo first >> order"
            for name in zzzz yyy xx; do
                piecework submit --name $name --host --cpus all -- sh -c "echo $name >> order"
            done
            piecework submit --name a --host --cpus all --on-failure 'cat > notice' -- \
                sh -c 'echo a >> order; echo out of paper >&2; exit 3'
            piecework submit --name backup --schedule '* * * * *' --host -- \
                tar czf backups/documents.tar.gz documents
            echo $$ > shell.pid
            exec sleep 600
TYPED
        GATE=$gate script -qfc 'bash typed' screen > /dev/null &
        eventually '[ -s shell.pid ] && [ -e started ]' || { cat screen; false; }
        kill -KILL $!
        eventually 'has_ended $(cat shell.pid)'
        grep -c 'Started a personal server' screen | equals 1
        grep -c 'The server will ' screen | equals 2
        test ! -e order

        touch go
        eventually 'grep -s "out of paper" notice'
        grep 'exit code 3' notice
        xargs < order | equals 'first zzzz yyy xx a'
        archived='tar xzOf backups/documents.tar.gz documents/thesis 2>&1 | grep -x precious'
        eventually "$archived" || eventually "$archived"
        piecework delete cronjob backup
