{{- if .Values.replicas.count }}
{{- $labels := include "raftgrid.labels" (list . "replica") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # Replicas must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: client, port: 40051}
    - {name: raft, port: 50051}
    - {name: https, port: 30051}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas.count }}
  # The number of a pod is the id of its replica.
  ordinals: {start: 1}
  # A new cluster waits for all its members.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "raftgrid.pod" (list . .Values.replicas) | nindent 6 }}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
      containers:
        - name: controld
          {{- include "raftgrid.container" (list . .Values.replicas) | nindent 10 }}
          env:
            - name: ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
          args:
            - controld
            - --node-id=$(ID)
            - --cluster-name={{ .Values.clusterName }}
            - --preset={{ .Values.preset }}
            - --peers={{ include "raftgrid.peers" . }}
            - --data-dir=/var/lib/raftgrid/data
            - --client-addr=0.0.0.0:40051
            - --raft-addr=0.0.0.0:50051
            - --http-addr=0.0.0.0:30051
            - --tls-ca=/etc/raftgrid/ca.pem
            - --tls-cert=/etc/raftgrid/node-$(ID).pem
            - --tls-key=/etc/raftgrid/node-$(ID)-key.pem
            - --secrets-key-file=/etc/raftgrid/secrets.key
            {{- range .Values.replicas.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 40051}
            - {name: raft, containerPort: 50051}
            - {name: https, containerPort: 30051}
          # Opening a large store takes time.
          startupProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftgrid}
            - {name: keys, mountPath: /etc/raftgrid, readOnly: true}
      volumes:
        - name: keys
          secret: {secretName: {{ .Values.replicas.secret }}, defaultMode: 0400}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        storageClassName: {{ toJson .Values.replicas.storageClassName }}
        resources:
          requests: {storage: {{ .Values.replicas.storage }}}
{{- end }}
