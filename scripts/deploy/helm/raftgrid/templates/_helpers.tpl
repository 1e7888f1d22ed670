{{/* Takes a list: the root context and the component. */}}
{{- define "raftgrid.labels" -}}
app.kubernetes.io/name: raftgrid
app.kubernetes.io/instance: {{ (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "raftgrid.peers" -}}
{{- if not (has (len .Values.replicas.clientAddresses) (list 0 (int .Values.replicas.count))) }}
{{- fail "replicas.clientAddresses must have one address for each replica" }}
{{- end }}
{{- $peers := list }}
{{- range $index := until (int .Values.replicas.count) }}
{{- $id := add1 $index }}
{{- $host := printf "%s-%d.%s.%s.svc.%s" $.Release.Name $id $.Release.Name $.Release.Namespace $.Values.clusterDomain }}
{{- $client := printf "%s:40051" $host }}
{{- with $.Values.replicas.clientAddresses }}{{ $client = index . $index }}{{ end }}
{{- $peers = append $peers (printf "%d=%s:50051/%s" $id $host $client) }}
{{- end }}
{{- join "," $peers }}
{{- end }}

{{/* Takes a list: the root context and the values of the component. */}}
{{- define "raftgrid.pod" -}}
automountServiceAccountToken: false
# Their variables would begin with RAFTGRID_, like settings.
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
securityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Takes the same list. */}}
{{- define "raftgrid.container" -}}
image: {{ required "set image to that of `make package`, in your registry" (first .).Values.image | quote }}
imagePullPolicy: {{ (first .).Values.imagePullPolicy }}
resources: {{ toJson (last .).resources }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}
