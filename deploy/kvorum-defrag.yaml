apiVersion: batch/v1
kind: CronJob
metadata:
  name: kvorum-defrag
  namespace: kube-system
spec:
  schedule: 30 3 * * *
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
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
          - name: kvorum-defrag
            image: localhost/kvorum/etcd:3.6.18-0.11.0
            imagePullPolicy: IfNotPresent
            command:
            - kvorum
            - defrag
            - --endpoints=https://127.0.0.1:2379
            - --cacert=/etc/kubernetes/pki/etcd/ca.crt
            - --cert=/etc/kubernetes/pki/apiserver-etcd-client.crt
            - --key=/etc/kubernetes/pki/apiserver-etcd-client.key
            - --cluster
            - --compaction=false
            - --defrag-rule=dbQuotaUsage > 0.7 || dbSizeFree > 500*1024*1024
            volumeMounts:
            - name: scratch
              mountPath: /tmp
            - name: state
              mountPath: /var/lib/kvorum-defrag
            - name: cacert
              mountPath: /etc/kubernetes/pki/etcd/ca.crt
              readOnly: true
            - name: cert
              mountPath: /etc/kubernetes/pki/apiserver-etcd-client.crt
              readOnly: true
            - name: key
              mountPath: /etc/kubernetes/pki/apiserver-etcd-client.key
              readOnly: true
            env:
            - name: XDG_STATE_HOME
              value: /var/lib/kvorum-defrag
          volumes:
          - name: scratch
            emptyDir: {}
          - name: state
            hostPath:
              path: /var/lib/kvorum-defrag
              type: DirectoryOrCreate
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
