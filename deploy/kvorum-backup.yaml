apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvorum-backup
  namespace: kube-system
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: kvorum-backup
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvorum-backup
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 120
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      nodeSelector:
        node-role.kubernetes.io/control-plane: ''
      tolerations:
      - key: node-role.kubernetes.io/control-plane
        operator: Exists
      containers:
      - name: kvorum-backup
        image: localhost/kvorum/etcd:3.6.18-0.11.0
        imagePullPolicy: IfNotPresent
        command:
        - sh
        - -c
        - cut -d ' ' -f 4,5 /proc/self/mountinfo | sha256sum > /tmp/kvorum-mounts && exec "$0" "$@"
        - kvorum
        - backup
        - --endpoints=https://127.0.0.1:2379
        - --cacert=/etc/kubernetes/pki/etcd/ca.crt
        - --cert=/etc/kubernetes/pki/apiserver-etcd-client.crt
        - --key=/etc/kubernetes/pki/apiserver-etcd-client.key
        - --store=s3://backups/etcd
        - --schedule=0 */6 * * *
        - --keep=28
        - --listen-status-url=http://0.0.0.0:2390
        volumeMounts:
        - name: scratch
          mountPath: /tmp
        - name: cacert
          mountPath: /etc/kubernetes/pki/etcd/ca.crt
          readOnly: true
        - name: cert
          mountPath: /etc/kubernetes/pki/apiserver-etcd-client.crt
          readOnly: true
        - name: key
          mountPath: /etc/kubernetes/pki/apiserver-etcd-client.key
          readOnly: true
        resources:
          requests:
            cpu: 10m
            memory: 128Mi
        ports:
        - name: metrics
          containerPort: 2390
        readinessProbe:
          httpGet:
            path: /health
            port: metrics
          timeoutSeconds: 5
        livenessProbe:
          exec:
            command:
            - sh
            - -c
            - cut -d ' ' -f 4,5 /proc/self/mountinfo | sha256sum -c /tmp/kvorum-mounts
          periodSeconds: 30
          timeoutSeconds: 10
          failureThreshold: 4
        envFrom:
        - secretRef:
            name: kvorum-backup
            optional: true
      volumes:
      - name: scratch
        emptyDir: {}
      - name: cacert
        hostPath:
          path: /etc/kubernetes/pki/etcd/ca.crt
          type: File
      - name: cert
        hostPath:
          path: /etc/kubernetes/pki/apiserver-etcd-client.crt
          type: File
      - name: key
        hostPath:
          path: /etc/kubernetes/pki/apiserver-etcd-client.key
          type: File
