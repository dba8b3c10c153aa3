# A child of the item takes $1 MiB, and keeps them until go.$1 exists and they have been sampled.
cat >item <<'END'
sh -c 'echo compute $CUDA_VISIBLE_DEVICES $$ $0 >$NVML/processes/$$
    until [ -e go.$0 ]; do sleep 0.05; done; sh $NVML/await-readings' $1
true
END
peaks() { piecework results $1 -o json | grep -oP '"peakGpuMemoryBytes":\K\w+' | xargs; }
export CUDA_VISIBLE_DEVICES=0
trap 'touch go.1000 go.3000; piecework server --shutdown || true' EXIT

piecework submit --name shared --host --cpus 0 --gpus 0.5 -j 2 --each size=1000,3000 -- sh item {}
eventually "piecework top | grep '^shared .* 4000Mi '"
piecework top pods --sort-by gpu-memory | awk 'NR > 1 {print $NF}' | xargs | equals '3000Mi 1000Mi'
piecework top nodes | grep ' 4000Mi/48000Mi$'
touch go.1000 go.3000
exits 0 piecework wait shared
grep -- '--gpus 0.2 would fit 5 on each' err
peaks shared | equals "$((1000 << 20)) $((3000 << 20))"
exits 0 piecework history shared
grep 'Peak GPU memory: *2.9Gi' out
grep -- '--gpus 0.2' out
piecework server --stop

touch go.20000
# With the default directories, a run would leave the GPU to the server of another test.
run="piecework run --cdi-spec-dir $PWD/none --host --gpus 1"
exits 0 $run --name batch --batch 3 --each size=3000,20000,1000 -- sh item {}
[ $(grep -c 'would fit' err) = 0 ]
peaks batch | equals "$((3000 << 20)) $((20000 << 20)) $((1000 << 20))"
# The small item alone says nothing about the sweep.
exits 0 piecework rerun batch --index 2 --cdi-spec-dir "$PWD/none"
[ $(grep -c 'would fit' err) = 0 ]
exits 0 $run --array 1-2 -- sh item 1000
grep "measured peak was 1000Mi of a GPU's 23.4Gi; --gpus 0.1 would fit 10 on each" err
