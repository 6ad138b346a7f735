apiVersion: v1
kind: Service
metadata:
  name: {{ include "falconer.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
  annotations: {{ merge (dict) .Values.service.annotations (.Values.commonAnnotations | default dict) | toJson }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "falconer.serverLabels" . | nindent 4 }}
  ports:
    - name: client
      port: 2181
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
# Gives each server a DNS name that resolves before the pod is ready, so that the servers can form a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "falconer.name" . }}-servers
  namespace: {{ .Release.Namespace | quote }}
  annotations: {{ toJson .Values.commonAnnotations }}
  labels:
    {{- include "falconer.labels" . | nindent 4 }}
    app.kubernetes.io/component: server
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "falconer.serverLabels" . | nindent 4 }}
  ports:
    - name: client
      port: 2181
    - name: peer
      port: 2888
    - name: metrics
      port: 7000
