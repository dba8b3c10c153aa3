printf 'a\nb\n' > list
exits 2 piecework run --host -j4 -- touch {}.done < <(cat list)
cat list | eval "$(grep -e --each-line err)"
[ "$(echo *.done)" = 'a.done b.done' ]

exits 2 piecework run --host -- xargs -I{} echo "{} @@" < list
cat list | eval "$(tail -1 err)" > once
[ "$(xargs < once)" = 'a @@ b @@' ]

for words in '-- echo {/.}' '-I % -- echo %' '-i -- echo {}' '--shell -- echo a{3}{}'; do
    for verb in run submit; do
        : | exits 2 piecework $verb --host $words
        grep -e '--each-line -' err
    done
done
piecework run --host -- echo '{print}' '{"a":{}}' '[0-9]{1}' '${A}' < list
piecework run --host -- find list -exec cat {} + > copy
cmp list copy
