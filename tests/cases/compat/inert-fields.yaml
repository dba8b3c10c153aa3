# Settings of hardened charts that do not keep a Pod from running on a Kubernetes node.
apiVersion: v1
kind: Service
metadata: {name: hints}
spec:
  type: LoadBalancer
  allocateLoadBalancerNodePorts: false
  loadBalancerSourceRanges: [192.0.2.0/24]
  trafficDistribution: PreferClose
  externalName: example.com
  ports: [{port: 80}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: inert-fields}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      securityContext:
        appArmorProfile: {type: RuntimeDefault}
        seLinuxChangePolicy: Recursive
        windowsOptions: {runAsUserName: ContainerUser, hostProcess: false}
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -exc
        - |
          grep 'CapEff:.0*20$' /proc/self/status
        lifecycle: {preStop: {tcpSocket: {port: 80}}}
        securityContext:
          seLinuxOptions: {level: "s0:c123,c456"}
          capabilities: {drop: [ALL], add: [KILL, NET_BIND]}
