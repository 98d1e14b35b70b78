# Made of deploy/chart by make manifests.
# Without it the cluster autoscaler removes no node that has one of them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
spec:
  maxUnavailable: 100%
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: towtank-controller
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
rules:
- {apiGroups: [crd.antrea.io], resources: [egresses], verbs: [get, list, watch, update]}
- {apiGroups: [crd.antrea.io], resources: [egresses/status, externalippools/status], verbs: [update]}
- {apiGroups: [crd.antrea.io], resources: [externalippools], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [services/status], verbs: [update]}
- {apiGroups: [crd.antrea.io], resources: [ippools], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [ippools/status], verbs: [update]}
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch]}
# To release the addresses of deleted Pods on a Node that is out of service.
- {apiGroups: [""], resources: [pods], verbs: [get]}
# With --membership=egressgroup only.
- {apiGroups: [crd.antrea.io], resources: [egressgroups], verbs: [create, list, watch, update]}
- {apiGroups: [""], resources: [pods, namespaces], verbs: [list, watch]}
- {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: towtank-controller
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: towtank-controller}
subjects:
- {kind: ServiceAccount, name: towtank-controller, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [towtank-controller], verbs: [get, update]}
- {apiGroups: [""], resources: [secrets], resourceNames: [towtank-gossip], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: towtank-controller}
subjects:
- {kind: ServiceAccount, name: towtank-controller, namespace: kube-system}
---
# The controller gives Egresses their addresses from ExternalIPPools. It needs crds.yaml. One of its Pods leads.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: towtank-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
spec:
  replicas: 2
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 50%} # a replica that waits for a node does not keep an old one running
  selector:
    matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
      annotations: # the controller reads the settings when it starts
        towtank.io/settings: "f87059f9e8cc020b86f8eb0a55a2032ba5a3bc66"
    spec:
      serviceAccountName: towtank-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      # Replicas that were placed before other nodes joined share a node. Replace them soon if that node fails.
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      # With DoNotSchedule, the second replica waits for a second node, even if that node is not ready yet.
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: DoNotSchedule
        matchLabelKeys: [pod-template-hash]
        labelSelector:
          matchLabels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: controller}
      containers:
      - name: controller
        image: towtank:0.9.0
        imagePullPolicy: IfNotPresent
        terminationMessagePolicy: FallbackToLogsOnError
        command: [towtank-controller]
        args:
        - --membership=local
        - --metrics-address=:10353
        env:
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        ports:
        - {name: metrics, containerPort: 10353}
        livenessProbe:
          httpGet: {port: metrics, path: /healthz}
          periodSeconds: 10
          timeoutSeconds: 6
          failureThreshold: 3
        readinessProbe:
          httpGet: {port: metrics, path: /readyz}
          periodSeconds: 5
          timeoutSeconds: 6
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: settings, mountPath: /etc/towtank, readOnly: true}
      volumes:
      - name: settings
        configMap: {name: towtank-agent, optional: true}
