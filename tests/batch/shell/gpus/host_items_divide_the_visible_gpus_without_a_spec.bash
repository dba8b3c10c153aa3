run="piecework run --cdi-spec-dir $PWD/none"
for name in ROCR_VISIBLE_DEVICES CUDA_VISIBLE_DEVICES; do
    env $name=2,3 $run --host --gpus 1 --array 1-2 -j2 --timeout 1m -- sh -c \
        'touch gpu$(printenv $0); until ls gpu2 gpu3; do sleep 0.05; done' $name
    rm gpu2 gpu3
done
export CUDA_VISIBLE_DEVICES=2,3
exits 0 $run --host -- printenv CUDA_VISIBLE_DEVICES
grep -x 2,3 out
exits 2 $run --host --gpus 3 -- true
grep CUDA_VISIBLE_DEVICES=2,3 err
exits 2 $run --image busybox --gpus 1 -- true
grep 'needs a CDI spec' err
exits 2 $run --check gpu.yaml
grep 'needs a CDI spec' err
exits 0 $run --name a --host --gpus 1 -- printenv CUDA_VISIBLE_DEVICES
CUDA_VISIBLE_DEVICES=5 exits 0 piecework rerun a --cdi-spec-dir "$PWD/none"
grep -x 5 out
