# A BookKeeper cluster in Kubernetes: @{count} bookies, two autorecovery processes and an exporter.
#
#   kubectl apply -n NAMESPACE -f bookkeeper.yaml
#
# Build the image from `bkctl generate compose Dockerfile`. The metadata store must already be running.
# Nodes pull an image only if they do not have it, so give each build a new tag.
#
# - A bookie's permanent id is bookkeeper-bookie-N.bookkeeper-bookie.NAMESPACE.svc:3181. Its cookie and volumes are
#   bound to that id, so do not rename the namespace or the bookies' resources.
# - Before you scale down, decommission the last bookie: bkctl bookie decommission BOOKIE
apiVersion: v1
kind: ConfigMap
metadata:
  name: bookkeeper
  labels: {app.kubernetes.io/name: bookkeeper}
data:
  metadata-uri: @{uri}
  bk_server.conf: |
    advertisedAddress=${env:POD_NAME}.bookkeeper-bookie.${env:POD_NAMESPACE}.svc
    bookiePort=3181
    journalDirectories=/data/journal
    ledgerDirectories=/data/ledgers
    ledgerStorageClass=org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage
    # Autorecovery runs in pods of its own.
    autoRecoveryDaemonEnabled=false
    # Only metrics and probes are served without the token of the Secret bookkeeper-admin.
    httpServerEnabled=true
    httpServerPort=8080
    bkctl.adminHost=0.0.0.0
    bkctl.adminPort=4181
    bkctl.refuseStrangers=true
  client.conf: |
    bkctl.adminToken=/etc/bookkeeper-admin/token
---
# The Job stores a random token here if there is none, so that this file contains no secret. Pods wait for it.
apiVersion: v1
kind: Secret
metadata:
  name: bookkeeper-admin
  labels: {app.kubernetes.io/name: bookkeeper}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: bookkeeper-init
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: init}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: bookkeeper-init
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: init}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [bookkeeper-admin], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: bookkeeper-init
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: init}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: bookkeeper-init}
subjects:
  - {kind: ServiceAccount, name: bookkeeper-init}
---
# A Job cannot be changed, so its name depends on its content. Rename it if you edit it while it exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: bookkeeper-init-@{job_digest}
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: init}
@{job}
---
# DNS names for the bookies. They also resolve during start-up, when other bookies may need the bookie.
apiVersion: v1
kind: Service
metadata:
  name: bookkeeper-bookie
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
  ports:
    - {name: bookie, port: 3181}
    - {name: admin, port: 4181}
    - {name: http, port: 8080}
---
# A node drain may evict only one bookie at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: bookkeeper-bookie
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bookkeeper-bookie
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
spec:
  serviceName: bookkeeper-bookie
  replicas: @{count}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 900
      securityContext:
        runAsNonRoot: true
        runAsUser: 10000
        runAsGroup: 10000
        fsGroup: 10000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: bookie}
      containers:
        - name: bookie
          image: @{image}
          imagePullPolicy: IfNotPresent
          args: [bookie, start, -c, /etc/bookkeeper/bk_server.conf, --set, bkctl.adminTokens=/etc/bookkeeper-admin/tokens]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BKCTL_METADATA_URI
              valueFrom: {configMapKeyRef: {name: bookkeeper, key: metadata-uri}}
            - {name: BKCTL_CLIENT_CONF, value: /etc/bookkeeper/client.conf}
          ports:
            - {name: bookie, containerPort: 3181}
            - {name: admin, containerPort: 4181}
            - {name: http, containerPort: 8080}
          # The bookie responds to these during journal replay, but is ready only afterwards.
          livenessProbe:
            httpGet: {path: /heartbeat, port: http}
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
            terminationGracePeriodSeconds: 30  # a hung bookie must be back within the recovery delay
          readinessProbe:
            httpGet: {path: /api/v1/bookie/is_ready, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # Waits up to 10 minutes until no entry would lose its last replica and no writer its quorum.
                command:
                  - timeout
                  - "600"
                  - sh
                  - -c
                  - |
                    bookie=$POD_NAME.bookkeeper-bookie.$POD_NAMESPACE.svc:3181
                    until bkctl bookie ok-to-stop "$bookie" --for-restart --timeout 120
                    do
                      test $? -ne 3 || break  # the cluster does not know it
                      sleep 10
                    done
          resources:
            # The bookie sizes its buffers by the limit. With a lower request, the node could evict it.
            requests: {cpu: "1", memory: @{memory}}
            limits: {memory: @{memory}}
          # The bookie reads its memory limit only at its start.
          resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: configuration, mountPath: /etc/bookkeeper, readOnly: true}
            - {name: admin, mountPath: /etc/bookkeeper-admin, readOnly: true}
            - {name: journal, mountPath: /data/journal}
            - {name: ledgers, mountPath: /data/ledgers}
      volumes:
        - name: configuration
          configMap: {name: bookkeeper}
        - name: admin
          secret:
            secretName: bookkeeper-admin
            defaultMode: 288  # 0440
            items: [{key: token, path: token}, {key: tokens, path: tokens}]
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  volumeClaimTemplates:
    - metadata: {name: journal}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 20Gi}}
    - metadata: {name: ledgers}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: @{storage}}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bookkeeper-autorecovery
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: autorecovery}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: autorecovery}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: autorecovery}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 10000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: autorecovery
          image: @{image}
          imagePullPolicy: IfNotPresent
          # The default delay covers the restart of a pod. To change it, use `bkctl autorecovery delay`.
          args: [autorecovery, start]
          env:
            - name: BKCTL_METADATA_URI
              valueFrom: {configMapKeyRef: {name: bookkeeper, key: metadata-uri}}
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
---
# Serves the cluster's health, which the group `cluster` of `bkctl generate alerts` needs.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: bookkeeper-exporter
  labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: exporter}
spec:
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: exporter}
  template:
    metadata:
      labels: {app.kubernetes.io/name: bookkeeper, app.kubernetes.io/component: exporter}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8082"}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 10000, fsGroup: 10000, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: exporter
          image: @{image}
          imagePullPolicy: IfNotPresent
          args: [exporter, --listen, "0.0.0.0:8082"]
          env:
            - name: BKCTL_METADATA_URI
              valueFrom: {configMapKeyRef: {name: bookkeeper, key: metadata-uri}}
            - {name: BKCTL_CLIENT_CONF, value: /etc/bookkeeper/client.conf}
          ports:
            - {name: metrics, containerPort: 8082}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: configuration, mountPath: /etc/bookkeeper, readOnly: true}
            - {name: admin, mountPath: /etc/bookkeeper-admin, readOnly: true}
      volumes:
        - name: configuration
          configMap: {name: bookkeeper}
        - name: admin
          secret:
            secretName: bookkeeper-admin
            defaultMode: 288  # 0440
            items: [{key: token, path: token}]
