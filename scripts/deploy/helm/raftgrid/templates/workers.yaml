{{- $labels := include "raftgrid.labels" (list . "worker") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-worker
  labels: {{- $labels | nindent 4 }}
spec:
  {{- if not .Values.workers.autoscaled }}
  replicas: {{ .Values.workers.count }}
  {{- end }}
  # An old pod goes first, because it may have the last GPU.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 25%}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "raftgrid.pod" (list . .Values.workers) | nindent 6 }}
      # The worker also needs time to return its tasks.
      terminationGracePeriodSeconds: {{ add .Values.workers.stopGraceSeconds 15 }}
      containers:
        - name: workerd
          {{- include "raftgrid.container" (list . .Values.workers) | nindent 10 }}
          args:
            - workerd
            - --join=/etc/raftgrid/join.json
            - --dir=/var/lib/raftgrid/worker
            - --preset={{ .Values.preset }}
            - --stop-grace={{ .Values.workers.stopGraceSeconds }}s
            - --http-addr=0.0.0.0:30052
            {{- range .Values.workers.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - {name: http, containerPort: 30052}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/raftgrid}
            {{- if not (contains `"mountPath":"/var/tmp"` (toJson .Values.workers.volumeMounts)) }}
            # Tasks with checkpoints run here. The path must be the same on all workers.
            - {name: data, mountPath: /var/tmp, subPath: checkpoints}
            {{- end }}
            - {name: join, mountPath: /etc/raftgrid, readOnly: true}
            # Data loaders and NCCL need more than the default of 64 MiB.
            - {name: shm, mountPath: /dev/shm}
            {{- range .Values.workers.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {{ toJson (merge (dict "name" "data") (.Values.workers.dataVolume | default (dict "emptyDir" dict))) }}
        - name: join
          secret: {secretName: {{ .Values.workers.secret }}, defaultMode: 0400}
        - name: shm
          emptyDir: {medium: Memory}
        {{- range .Values.workers.volumes }}
        - {{ toJson . }}
        {{- end }}
