# Three nodes as a StatefulSet. It needs the Secret `tenfold` with the key `token`; see docs/guides/several-hosts.md.

# Gives each pod a stable name. The nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: tenfold-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: tenfold
  ports:
    - {name: grpc, port: 7400}
---
# One name for clients, which leads to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: tenfold
spec:
  selector:
    app.kubernetes.io/name: tenfold
  ports:
    - {name: grpc, port: 7400}
    - {name: aws, port: 4566}
    - {name: gcs, port: 4443}
    - {name: postgres, port: 5432}
    - {name: redis, port: 6379}
    - {name: edge, port: 8080}
    - {name: kafka, port: 9092}
    - {name: elasticsearch, port: 9200}
    - {name: memcached, port: 11211}
    - {name: graph, port: 7687}
    - {name: mongodb, port: 27017}
    - {name: zookeeper, port: 2181}
    - {name: cassandra, port: 9042}
---
# Three replicas of a shard keep their majority while one node is away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenfold
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: tenfold
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tenfold
spec:
  serviceName: tenfold-nodes
  replicas: 3
  # No node is ready without a majority, so the pods must not wait for each other.
  podManagementPolicy: Parallel
  # A pod that was scaled away without a drain may have the last copy of some data.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      app.kubernetes.io/name: tenfold
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tenfold
    spec:
      automountServiceAccountToken: false
      # Otherwise the Services would appear as TENFOLD_* variables.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        # Postgres refuses a data directory that the group can write, so the files must keep their modes.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: tenfold
      containers:
        - name: node
          image: tenfold
          imagePullPolicy: IfNotPresent
          command:
            - sh
            - -c
            - |
              nodes=tenfold-nodes.$POD_NAMESPACE.svc
              # The first address of --join creates the cluster, unless its volume or another pod has one.
              # After a recovery, that must be the survivor, or the empty pods could found a second cluster.
              survivor=${RECOVERED_CLAIM:+${RECOVERED_CLAIM#data-}.$nodes:7400,}
              exec tenfold serve --dir /data/host --listen 0.0.0.0:7400 --advertise "$POD_NAME.$nodes:7400" \
                --metrics-port 7490 --name "$POD_NAME" --rename-if-removed \
                --alias "tenfold,tenfold.$POD_NAMESPACE.svc" --init --expect 3 \
                --join "${survivor}tenfold-0.$nodes:7400,tenfold-1.$nodes:7400,tenfold-2.$nodes:7400"
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RECOVERED_CLAIM
              valueFrom: {configMapKeyRef: {name: tenfold-recovered, key: claim, optional: true}}
            - name: TENFOLD_TOKEN
              valueFrom: {secretKeyRef: {name: tenfold, key: token}}
          ports:
            - {name: grpc, containerPort: 7400}
            - {name: metrics, containerPort: 7490}
          lifecycle:
            # The node keeps serving until the Service has stopped sending it new connections.
            preStop:
              exec: {command: [sleep, "5"]}
          # /metrics answers once the node has replayed its log, which may take an hour here. /livez also answers
          # before the replay, and would let the liveness probe interrupt it.
          startupProbe:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 500m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
