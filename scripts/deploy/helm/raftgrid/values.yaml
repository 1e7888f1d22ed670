# The image of `make package`, in your registry. Required.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# As in the certificates.
clusterName: raftgrid
# local, lan or wan; the same for all replicas and workers.
preset: lan
clusterDomain: cluster.local

replicas:
  # 1, 3 or 5. It can't change later. 0: the workers join a cluster elsewhere.
  count: 3
  # Has ca.pem, node-N.pem, node-N-key.pem and secrets.key.
  secret: raftgrid-replicas
  # HOST:PORT of each replica for clients and workers. Default: the names of the pods.
  clientAddresses: []
  storage: 100Gi
  storageClassName: null
  resources:
    requests: {cpu: 500m, memory: 1Gi}
  nodeSelector: {}
  tolerations: []
  # Further flags of controld.
  args: []

workers:
  count: 0
  # true leaves the number to an autoscaler.
  autoscaled: false
  # Has join.json.
  secret: raftgrid-join
  # Time between SIGTERM and SIGKILL of a task.
  stopGraceSeconds: 30
  # A worker offers its limits. Add nvidia.com/gpu for GPUs.
  resources:
    limits: {cpu: 2, memory: 4Gi}
  # Each pod's own volume for code, inputs, caches and checkpoint folders: `emptyDir`, the default,
  # or `ephemeral`.
  dataVolume: {}
  # Further volumes, for example with data sets.
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  # Further flags of workerd.
  args: []
