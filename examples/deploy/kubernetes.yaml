# A three-node `storage` cluster with mutual TLS. examples/deploy/README.md shows how to create the `storage-tls` Secret.
# Do not apply this to a running cluster without TLS: the nodes cannot switch one at a time.
apiVersion: v1
kind: ConfigMap
metadata:
  name: storage-ids
# One file per pod. A node id belongs to a volume: a pod that loses its volume needs a new id.
data:
  storage-0.toml: serve.id = 1
  storage-1.toml: serve.id = 2
  storage-2.toml: serve.id = 3
---
apiVersion: v1
kind: Service
metadata:
  name: storage
spec:
  clusterIP: None
  # New nodes become ready only after `storage init`, and after they have reached each other.
  publishNotReadyAddresses: true
  selector: {app: storage}
  ports:
    - {name: grpc, port: 8080}
    - {name: http, port: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: storage}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: storage
spec:
  serviceName: storage
  replicas: 3
  # The default policy would wait for the first pod, which waits for the other two.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: storage}
  template:
    metadata:
      labels: {app: storage}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      # Losing one machine must not cost a majority.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: storage}
      containers:
        - name: storage
          image: registry.example.com/storage:1
          args:
            - serve
            - --data=/var/lib/storage/data
            # All IPv4 and IPv6 addresses, including localhost, which `kubectl port-forward` dials.
            - --listen=[::]:8080
            - --http=[::]:8000
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Unlike arguments, these variables also apply to commands run with `kubectl exec`.
            - name: STORAGE_CONFIG
              value: /etc/storage/$(POD_NAME).toml
            - name: STORAGE_TLS_CA
              value: /etc/storage-tls/ca.pem
            - name: STORAGE_TLS_CERT
              value: /etc/storage-tls/$(POD_NAME).pem
            - name: STORAGE_TLS_KEY
              value: /etc/storage-tls/$(POD_NAME).key
            # Do not shorten the names to `storage-0.storage`: while a pod is absent, its name would be
            # looked up under the public `.storage` domain.
            - name: STORAGE_NODES
              value: >-
                1=storage-0.storage.$(NAMESPACE).svc:8080
                2=storage-1.storage.$(NAMESPACE).svc:8080
                3=storage-2.storage.$(NAMESPACE).svc:8080
          ports:
            - {name: grpc, containerPort: 8080}
            - {name: http, containerPort: 8000}
          # Allows ten minutes to check or migrate a large database.
          startupProbe:
            httpGet: {path: /live, port: http}
            periodSeconds: 5
            failureThreshold: 120
          # `/health` also fails if the node's files are deleted, and a restart would then lose their data.
          livenessProbe:
            httpGet: {path: /live, port: http}
            timeoutSeconds: 5
          # Readiness lets the next pod be stopped, so it waits until clients have reconnected:
          # 30 s for cached DNS records to expire, then one more period for their backoff.
          # Unlike `minReadySeconds`, this delay also applies to evictions.
          readinessProbe:
            httpGet: {path: /ready, port: http}
            initialDelaySeconds: 30
            periodSeconds: 5
            successThreshold: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/storage, readOnly: true}
            - {name: tls, mountPath: /etc/storage-tls, readOnly: true}
            - {name: data, mountPath: /var/lib/storage}
            # `storage restore -` copies its input to a temporary file.
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: storage-ids}
        - name: tls
          # The node reads the keys through `fsGroup`.
          secret: {secretName: storage-tls, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
