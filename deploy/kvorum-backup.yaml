apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvorum-backup
  namespace: kube-system
spec:
  schedule: 0 */6 * * *
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 10800
      template:
        spec:
          restartPolicy: Never
          hostNetwork: true
          dnsPolicy: ClusterFirstWithHostNet
          nodeSelector:
            node-role.kubernetes.io/control-plane: ''
          tolerations:
          - key: node-role.kubernetes.io/control-plane
            operator: Exists
          containers:
          - name: kvorum-backup
            image: localhost/kvorum/etcd:3.6.18-0.10.0
            imagePullPolicy: IfNotPresent
            command:
            - kvorum
            - backup
            - --endpoints=https://127.0.0.1:2379
            - --cacert=/etc/kubernetes/pki/etcd/ca.crt
            - --cert=/etc/kubernetes/pki/apiserver-etcd-client.crt
            - --key=/etc/kubernetes/pki/apiserver-etcd-client.key
            - --once
            - --store=s3://backups/etcd
            - --keep=28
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
