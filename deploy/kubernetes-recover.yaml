# Mounts the volume of a stopped node for `tenfold recover`; see docs/guides/several-hosts.md.

apiVersion: v1
kind: Pod
metadata:
  name: tenfold-recover
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  # Without fsGroup, the files keep their modes.
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: recover
      image: tenfold
      imagePullPolicy: IfNotPresent
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-tenfold-2}
