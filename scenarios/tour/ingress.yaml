# An ingress controller as most charts install it in a cloud. Its rollout loses nothing inside the cluster, but its
# Pods stop sooner than a cloud's load balancer notices.
apiVersion: apps/v1
kind: Deployment
metadata: {name: ingress}
spec:
  replicas: 2
  minReadySeconds: 0
  selector:
    matchLabels: {app: ingress}
  template:
    metadata:
      labels: {app: ingress}
    spec:
      terminationGracePeriodSeconds: 30
      containers:
      - name: controller
        image: example.com/ingress-controller:1.0
        ports:
        - {name: http, containerPort: 8080}
        - {name: https, containerPort: 8443}
        - {name: health, containerPort: 10254}
        readinessProbe:
          httpGet: {path: /healthz, port: health}
          initialDelaySeconds: 10
        lifecycle:
          preStop:
            sleep: {seconds: 5}
---
apiVersion: v1
kind: Service
metadata: {name: ingress}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector: {app: ingress}
  ports:
  - {name: http, port: 80, targetPort: http}
  - {name: https, port: 443, targetPort: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: ingress}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ingress}
