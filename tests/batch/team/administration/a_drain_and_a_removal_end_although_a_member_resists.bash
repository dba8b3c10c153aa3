        piecework kubeconfig
        stubborn='trap "" TERM; [ -e $0 ] && exit; touch $0; sleep 600'
        submit='piecework submit --cpus 0.1 --retries 0 --grace-period 1s'
        $submit --name a --host -- sh -c "$stubborn" a
        $submit --name b --image busybox --here -- sh -c "$stubborn" b
        kubectl apply -f - <<END
        apiVersion: v1
        kind: Pod
        metadata: {name: hook}
        spec:
          terminationGracePeriodSeconds: 1
          containers:
          - name: main
            image: busybox
            imagePullPolicy: Never
            command: [sleep, "600"]
            lifecycle: {preStop: {exec: {command: [sleep, "600"]}}}
END
        kubectl wait pod/hook --for condition=Ready --timeout 60s
        until [ -e a ] && [ -e b ]; do sleep 0.05; done
        kubectl create configmap kept
