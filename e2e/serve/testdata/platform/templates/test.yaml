---
apiVersion: v1
kind: Pod
metadata: {name: test, annotations: {helm.sh/hook: test}}
spec:
  restartPolicy: Never
  containers: [{name: wget, image: busybox, command: [wget], args: ["web:{{ .Values.testPort }}"]}]
