{{- if .Values.store.bundled.enabled }}
{{- $name := include "ddq.name" . }}
{{- $labels := include "ddq.labels" (dict "root" . "component" "before-upgrade") }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-before-upgrade
  labels: {{ $labels | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Helm before 3.18 does not print the log of a failed hook, so the pod stays for a while.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ $labels | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "ddq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: before-upgrade
          {{- include "ddq.image" . | nindent 10 }}
          # The ConfigMap still has the scripts of the running release. Kubernetes reads $$ as $.
          command: [sh, -c, {{ .Files.Get "files/hooks/before-upgrade.sh" | replace "$" "$$" | quote }}]
          {{- include "ddq.containerSecurity" . | nindent 10 }}
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ .Values.store.bundled.passwordSecretName }}, key: password } }
            - name: DDQ_NODE_PEERS
              value: {{ include "ddq.addresses" (dict "root" . "component" "data" "port" 6379) | quote }}
            - name: ENABLE_TERMS
              value: kubectl --namespace {{ .Release.Namespace }} exec {{ $name }}-data-0 -- ddq terms enable
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 128Mi }
{{- end }}
