{{- $name := include "ddq.name" . }}
{{- $labels := include "ddq.labels" (dict "root" . "component" "metrics") }}
{{- if .Values.metrics.serviceMonitor }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-metrics
  labels: {{ $labels | nindent 4 }}
spec:
  clusterIP: None
  # A process that is not ready is the one to look at.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: ddq
    app.kubernetes.io/instance: {{ .Release.Name }}
    ddq/metrics: "true"
  ports:
    - { name: metrics, port: 9100, targetPort: metrics }
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (fromYaml $labels) .Values.metrics.labels | toYaml | nindent 4 }}
spec:
  # The alerts expect a job whose name begins with ddq.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "ddq.selector" (dict "root" . "component" "metrics") | nindent 6 }}
  endpoints:
    - port: metrics
      scheme: https
      tlsConfig:
        ca: { secret: { name: {{ .Values.tls.secretName }}, key: ca.crt } }
        serverName: {{ $name }}.{{ .Release.Namespace }}.svc
      authorization:
        credentials:
          name: {{ required "give metrics.tokenSecretName, a Secret with a token for *:read as token" .Values.metrics.tokenSecretName }}
          key: token
---
{{- end }}
{{- if .Values.metrics.prometheusRule }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ merge (fromYaml $labels) .Values.metrics.labels | toYaml | nindent 4 }}
{{- /* Prometheus evaluates a rule over the series of all namespaces. */}}
{{- $own := printf `namespace="%s",service="%s-metrics"` .Release.Namespace $name }}
spec: {{ .Files.Get "files/ddq.rules.yaml" | replace `namespace=~".+",service=~".+"` $own | nindent 2 }}
{{- end }}
