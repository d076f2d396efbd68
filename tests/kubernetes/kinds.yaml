# One object of many built-in kinds, with zeros, quantities, ports by name, bytes and inlined fields.
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: sample, labels: {a: "y"}, annotations: {note: "two\nlines\n"}}
  data: {empty: "", number: "1e3", text: "grüße"}
  binaryData: {blob: AAH/}
  immutable: false
- {apiVersion: v1, kind: Secret, metadata: {name: sample}, data: {password: aHVudGVyMg==, key: AAH/}}
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: sample}, automountServiceAccountToken: false}
- apiVersion: v1
  kind: Pod
  metadata: {name: sample, labels: {app: pod}}
  spec:
    terminationGracePeriodSeconds: 0
    securityContext: {runAsUser: 0}
    containers:
    - name: main
      image: web:1
      command: [sh, -c, "set -e\nexec web", ""]
      ports: [{name: http, containerPort: 80}]
      env:
      - {name: A, valueFrom: {secretKeyRef: {name: sample, key: password, optional: false}}}
      envFrom: [{configMapRef: {name: sample}}]
      resources: {limits: {cpu: 500m, memory: 1Gi}}
      livenessProbe: {httpGet: {port: http}}
      readinessProbe: {tcpSocket: {port: 80}}
    volumes: [{name: scratch, emptyDir: {}}, {name: config, configMap: {name: sample}}]
- apiVersion: v1
  kind: Service
  metadata: {name: sample}
  spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: sample}
  spec: {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: sample}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /data}}
- {apiVersion: v1, kind: Node, metadata: {name: sample}, spec: {podCIDR: 10.244.0.0/24, unschedulable: true}}
- {apiVersion: v1, kind: Namespace, metadata: {name: sample}}
- {apiVersion: v1, kind: LimitRange, metadata: {name: sample}, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 1Ti}}]}}
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: sample}, spec: {hard: {count/tabs.example.com: "0"}}}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: sample}
  spec:
    replicas: 0
    paused: true
    strategy: {rollingUpdate: {maxSurge: 50%, maxUnavailable: 0}}
    selector: &selector {matchLabels: {app: web}}
    template: &template
      metadata: {labels: {app: web}}
      spec: {containers: [{name: main, image: "web:1"}]}
- {apiVersion: apps/v1, kind: DaemonSet, metadata: {name: sample}, spec: {selector: *selector, template: *template}}
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: sample}
  spec:
    selector: *selector
    template: *template
    volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {apiVersion: apps/v1, kind: ControllerRevision, metadata: {name: sample}, revision: 0, data: {spec: {a: 1}}}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: sample, labels: {app: job}}
  spec: &job
    backoffLimit: 0
    template: {spec: {restartPolicy: Never, containers: [{name: main, image: "job:1"}]}}
- {apiVersion: batch/v1, kind: CronJob, metadata: {name: sample}, spec: {schedule: "*/5 * * * *", jobTemplate: {spec: *job}}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: sample}
  spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: sample}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: sample}, spec: {minAvailable: 0, selector: {}}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata: {name: sample}
  spec:
    rules:
    - host: web.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: sample, port: {number: 80}}}}]}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: sample}, spec: {podSelector: {}, ingress: [{}]}}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: sample}
  addressType: IPv4
  endpoints: [{addresses: [10.244.0.5], conditions: {ready: false}}]
- apiVersion: coordination.k8s.io/v1
  kind: Lease
  metadata: {name: sample}
  spec: {holderIdentity: "", renewTime: "2026-01-02T03:04:05.000600Z"}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: sample}, rules: [{apiGroups: [""], resources: ["*"], verbs: [get]}]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: sample}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
  subjects: [{kind: User, name: ann}]
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, metadata: {name: sample}, value: -10}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: sample}, provisioner: disks.test/csi, allowVolumeExpansion: false}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: sample}, spec: {attachRequired: false}}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: sample}, handler: runc, overhead: {podFixed: {cpu: 10m}}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: sample}
  spec:
    matchConstraints:
      resourceRules: [{apiGroups: [none.test], apiVersions: [v1], operations: [CREATE], resources: [things]}]
    validations: [{expression: "true"}]
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: samples.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {plural: samples, kind: Sample}
    conversion:  # without objects, nothing calls it
      strategy: Webhook
      webhook: {clientConfig: {url: "https://127.0.0.1:1"}, conversionReviewVersions: [v1]}
    versions:
    - &version
      name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, properties: {size: {type: string}}}}
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Size, type: string, jsonPath: .size}]
      selectableFields: [{jsonPath: .size}]
    - {<<: *version, name: v2, served: false, storage: false, subresources: null}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.sample.test}
  spec: {group: sample.test, version: v1, groupPriorityMinimum: 100, versionPriority: 10}
