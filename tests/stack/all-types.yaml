# Manifests with a value of each type of the API in which a field is read or refused.
{kind: Namespace, metadata: {name: default}}
---
{kind: ConfigMap, metadata: {name: c}, data: {k: v}}
---
{kind: Secret, metadata: {name: s}, stringData: {k: v}}
---
kind: PersistentVolume
metadata: {name: share}
spec:
  nfs: {server: nas, path: /x}
  claimRef: {name: share}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}}
---
{kind: PersistentVolumeClaim, metadata: {name: share}, spec: {}}
---
{kind: PersistentVolume, metadata: {name: disk}, spec: {local: {path: /disk}}}
---
{kind: PersistentVolumeClaim, metadata: {name: disk}, spec: {volumeName: disk}}
---
kind: Deployment
metadata: {name: web}
spec:
  template:
    metadata: {labels: {app: web}}
    spec:
      os: {name: linux}
      hostAliases: [{ip: 10.0.0.1, hostnames: [a]}]
      dnsConfig: {options: [{name: ndots, value: "1"}]}
      securityContext: {sysctls: [{name: net.core.somaxconn, value: "9"}]}
      topologySpreadConstraints: [{topologyKey: zone}]
      affinity:
        podAffinity: {}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 1
              podAffinityTerm:
                topologyKey: zone
                labelSelector: {matchExpressions: [{key: app, operator: Exists}]}
      containers:
        - name: web
          image: a
          ports: [{containerPort: 80, hostPort: 8080}]
          resources: {limits: {cpu: 1, memory: 1Gi}}
          securityContext: {}
          livenessProbe: {httpGet: {port: 80, httpHeaders: [{name: A, value: b}]}}
          readinessProbe: {tcpSocket: {port: 80}}
          startupProbe: {grpc: {port: 80}}
          lifecycle: {preStop: {sleep: {seconds: 1}}}
          envFrom: [{configMapRef: {name: c}}, {secretRef: {name: s}}]
          env:
            - {name: A, value: a}
            - {name: B, valueFrom: {configMapKeyRef: {name: c, key: k}}}
            - {name: C, valueFrom: {secretKeyRef: {name: s, key: k}}}
            - {name: D, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
          volumeMounts:
            - {name: a, mountPath: /a}
            - {name: b, mountPath: /b}
            - {name: c, mountPath: /c}
            - {name: d, mountPath: /d}
            - {name: e, mountPath: /e}
            - {name: f, mountPath: /f}
            - {name: g, mountPath: /g}
            - {name: h, mountPath: /h}
            - {name: i, mountPath: /i}
      volumes:
        - {name: a, configMap: {name: c, items: [{key: k, path: p}]}}
        - {name: b, secret: {secretName: s}}
        - {name: c, downwardAPI: {items: [{path: p, fieldRef: {fieldPath: metadata.name}}]}}
        - {name: d, projected: {sources: [{configMap: {name: c}}, {secret: {name: s}}]}}
        - {name: e, emptyDir: {medium: Memory}}
        - {name: f, hostPath: {path: /f}}
        - {name: g, persistentVolumeClaim: {claimName: share}}
        - {name: h, persistentVolumeClaim: {claimName: disk}}
        - {name: i, ephemeral: {volumeClaimTemplate: {spec: {}}}}
---
{kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}
---
kind: Ingress
metadata: {name: web}
spec:
  tls: [{hosts: [a.test], secretName: other}]
  rules: [{http: {paths: [{backend: {service: {name: web, port: {name: "80"}}}}]}}]
---
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {name: web}
  maxReplicas: 2
  behavior: {scaleDown: {selectPolicy: Max}}
  metrics: [{resource: {name: cpu, target: {averageUtilization: 50}}}]
---
kind: StatefulSet
metadata: {name: db}
spec:
  ordinals: {start: 0}
  updateStrategy: {rollingUpdate: {partition: 0}}
  template: {spec: {containers: [{name: a, image: a}]}}
---
kind: DaemonSet
metadata: {name: agent}
spec: {updateStrategy: {}, template: {spec: {containers: [{name: a, image: a}]}}}
---
kind: CronJob
metadata: {name: nightly}
spec: {schedule: "@daily", jobTemplate: {spec: {template: {spec: {containers: [{name: a, image: a}]}}}}}
---
{kind: Job, metadata: {name: once}, spec: {template: {spec: {containers: [{name: a, image: a}]}}}}
---
{kind: ReplicaSet, metadata: {name: set}, spec: {template: {spec: {containers: [{name: a, image: a}]}}}}
---
kind: ReplicationController
metadata: {name: old}
spec: {template: {spec: {containers: [{name: a, image: a}]}}}
---
{kind: Pod, metadata: {name: pod}, spec: {containers: [{name: a, image: a}, {name: b, image: a}]}}
