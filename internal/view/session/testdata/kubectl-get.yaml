apiVersion: v1
items:
- apiVersion: v1
  kind: Pod
  metadata:
    creationTimestamp: "2026-03-02T09:11:12Z"
    generateName: web-5d8c7b6f9-
    labels: {app: web, pod-template-hash: 5d8c7b6f9}
    name: web-5d8c7b6f9-x2x4q
    namespace: shop
    ownerReferences:
    - {apiVersion: apps/v1, blockOwnerDeletion: true, controller: true, kind: ReplicaSet, name: web-5d8c7b6f9, uid: 11111111-0000-0000-0000-000000000002}
    resourceVersion: "9311"
    uid: 11111111-0000-0000-0000-000000000003
  spec:
    containers:
    - image: nginx:1.27
      name: web
      ports: [{containerPort: 8080, protocol: TCP}]
      env: [{name: PASSWORD, value: hunter2}]
      volumeMounts: [{mountPath: /var/run/secrets/kubernetes.io/serviceaccount, name: kube-api-access-7xk2p, readOnly: true}]
    nodeName: worker-1
    tolerations:
    - {effect: NoExecute, key: node.kubernetes.io/not-ready, operator: Exists, tolerationSeconds: 300}
    volumes: [{name: kube-api-access-7xk2p, projected: {defaultMode: 420}}]
  status: {phase: Running, podIP: 10.244.1.7}
- apiVersion: v1
  kind: Pod
  metadata: {name: debug, namespace: shop, uid: 11111111-0000-0000-0000-000000000009}
  spec:
    containers: [{name: sh, image: busybox}]
    nodeName: worker-2
- apiVersion: v1
  kind: Service
  metadata:
    annotations: {kubectl.kubernetes.io/last-applied-configuration: "{}"}
    name: web
    namespace: shop
    resourceVersion: "812"
    uid: 11111111-0000-0000-0000-000000000004
  spec:
    clusterIP: 10.43.17.3
    clusterIPs: [10.43.17.3]
    externalTrafficPolicy: Cluster
    internalTrafficPolicy: Cluster
    ipFamilies: [IPv4]
    ipFamilyPolicy: SingleStack
    ports: [{nodePort: 31080, port: 80, protocol: TCP, targetPort: 8080}]
    selector: {app: web}
    sessionAffinity: None
    type: NodePort
  status: {loadBalancer: {}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, namespace: shop, uid: 11111111-0000-0000-0000-000000000001, generation: 1}
  spec:
    progressDeadlineSeconds: 600
    replicas: 2
    revisionHistoryLimit: 10
    selector: {matchLabels: {app: web}}
    strategy: {rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}, type: RollingUpdate}
    template:
      metadata: {creationTimestamp: null, labels: {app: web}}
      spec:
        containers:
        - image: nginx:1.27
          name: web
          ports: [{containerPort: 8080, protocol: TCP}]
          env: [{name: PASSWORD, value: hunter2}]
        restartPolicy: Always
  status: {availableReplicas: 2, replicas: 2}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata:
    name: web-5d8c7b6f9
    namespace: shop
    ownerReferences:
    - {apiVersion: apps/v1, controller: true, kind: Deployment, name: web, uid: 11111111-0000-0000-0000-000000000001}
    uid: 11111111-0000-0000-0000-000000000002
  spec: {replicas: 2, selector: {matchLabels: {app: web}}}
- apiVersion: v1
  kind: Secret
  metadata: {name: db, namespace: shop}
  data: {password: aHVudGVyMg==}
- apiVersion: cert-manager.io/v1
  kind: Certificate
  metadata: {name: web, namespace: shop}
kind: List
metadata: {resourceVersion: ""}
