# Builds an image with buildah and writes it to the volume `out` as an OCI archive.
apiVersion: batch/v1
kind: Job
metadata:
  name: build-image
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: buildah
        # The node's own programs. Any image that has buildah works too.
        image: piecework.dev/host
        securityContext:
          # The default filter denies the user namespace that buildah creates.
          seccompProfile: {type: Unconfined}
        env:
        - {name: BUILDAH_ISOLATION, value: chroot}
        - {name: STORAGE_DRIVER, value: vfs}
        workingDir: /build
        command:
        - sh
        - -ec
        - |
          cp /bin/busybox .
          cat > Dockerfile <<EOF
          FROM scratch
          COPY busybox /bin/
          RUN ["/bin/busybox", "--install", "-s", "/bin"]
          RUN echo hello > /greeting
          EOF
          buildah build --tag greeter:1 .
          buildah push greeter:1 oci-archive:/out/greeter.tar:greeter:1
        volumeMounts:
        - {name: build, mountPath: /build}
        - {name: storage, mountPath: /var/lib/containers}
        - {name: out, mountPath: /out}
      volumes:
      - {name: build, emptyDir: {}}
      - {name: storage, emptyDir: {}}
      - {name: out, emptyDir: {}}
