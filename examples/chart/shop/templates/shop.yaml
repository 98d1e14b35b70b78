{{- range $name, $app := dict "web" (dict "port" 8080 "replicas" .Values.replicas) "db" (dict "port" 5432 "replicas" 1) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
spec:
  replicas: {{ $app.replicas }}
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels: {app: {{ $name }}}
    spec:
      containers:
      - name: main
        image: {{ $name }}
        ports:
        - {name: main, containerPort: {{ $app.port }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app: {{ $name }}}
  ports:
  - {port: {{ $app.port }}, targetPort: main}
{{- end }}
