# Spreads the simulator's seeds over pods. Each pod derives its own seeds from its index. See docs/guides/several-hosts.md.

apiVersion: batch/v1
kind: Job
metadata:
  name: tenfold-sim
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  # A seed always gives the same run, so a failed one is not repeated. The other indexes continue.
  backoffLimitPerIndex: 0
  podFailurePolicy:
    rules:
      # An evicted pod has no verdict, and runs again.
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget}]
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenfold-sim
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: sim
          image: tenfold
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -c
            - |
              first=$((JOB_COMPLETION_INDEX * SEEDS_PER_POD + 1))
              exec tenfold sim run --seeds "$first..$((first + SEEDS_PER_POD - 1))" "$@"
            - sh
          args: [--workload, kv, --duration, 10s]
          env:
            - {name: SEEDS_PER_POD, value: "2"}
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
