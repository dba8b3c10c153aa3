show='echo $CUDA_VISIBLE_DEVICES'
CUDA_VISIBLE_DEVICES=7 piecework submit --name busy --host --cpus 0 -- sh -c "$show; $gate"
eventually '[ -e started ]'
CUDA_VISIBLE_DEVICES=2,3 piecework submit --name a --host --gpus 2 -- sh -c "$show"
piecework wait a --timeout 60s
piecework logs a | equals 2,3
exits 2 env CUDA_VISIBLE_DEVICES=0 piecework submit --host --gpus 1 -- true
grep 'CUDA_VISIBLE_DEVICES=2,3.*server --stop' err
touch go
piecework wait busy
piecework logs busy | equals 7

piecework server --stop
piecework rerun a
piecework wait a --timeout 60s
piecework server --stop
CUDA_VISIBLE_DEVICES=5 piecework submit --name b --host --gpus 1 -- sh -c "$show"
piecework wait b --timeout 60s
piecework logs b | equals 5
