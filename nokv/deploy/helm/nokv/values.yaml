image:
  # Required. No image is published: build nokv/deploy/container/Dockerfile and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # A digest, such as sha256:…, pins the image. The tag is then ignored.
  digest: ""
  pullSecrets: []

# Number of nodes. Before you lower it, run `nokv store remove` for each node that goes.
nodes: 3
# Confirms a lower number of nodes by repeating it.
shrinkTo: 0

# Each node's volume. Kubernetes does not allow these values to change after the installation.
storage:
  size: 20Gi
  className: ""

# A node sizes its caches to the memory limit.
resources:
  requests:
    cpu: 1
  limits:
    memory: 2Gi

tls:
  # Secret with ca.crt, tls.crt and tls.key of the nodes, and optionally ca.crl. Without it, traffic is not encrypted.
  secretName: ""
  # Enables access control in a new cluster. The user with this certificate name gets the role root.
  rootUser: ""

# Further flags, environment variables and volumes of the nodes.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Turn this off only for tests: if a machine has two replicas of a region, its failure stops that region.
oneNodePerMachine: true

# Spreads the nodes evenly over three or more zones. A pod stays pending rather than break the spread, and an existing
# volume keeps its pod in its zone.
zones:
  enabled: false
  # The label of the machines that names their zone.
  topologyKey: topology.kubernetes.io/zone
  # Each node reads its zone from that label of its pod, so that the replicas of a region are in different zones.
  # Kubernetes 1.35 and later copy the standard zone and region labels to pods. Otherwise set this to false: the
  # cluster then survives the loss of a zone only if it has three nodes.
  fromPodLabel: true

# Scheduling of the nodes, in addition to oneNodePerMachine and zones. A constraint without a labelSelector selects the
# nodes. A constraint with the topologyKey of the zones replaces the chart's own.
affinity: {}
topologySpreadConstraints: []

# Settings of all pods: nodes, gateways, and the job that initializes the cluster.
nodeSelector: {}
tolerations: []
podAnnotations: {}
priorityClassName: ""
# For a cloud provider's workload identity. NoKV does not use the Kubernetes API, so its token is not mounted.
serviceAccount:
  create: false
  # The default is the release name if create is true, and otherwise the namespace's default account.
  name: ""
  annotations: {}

clusterDomain: cluster.local
# A restarted node is not ready before this time, so that everybody knows its new address when the next one stops.
dnsCacheSeconds: 30

# Gateways serve HTTP and the Redis protocol, also to clients that cannot reach the pods.
gateway:
  replicas: 0
  # Secret with ca.crt, tls.crt and tls.key of the gateways. Required if the nodes use TLS.
  secretName: ""
  serviceType: ClusterIP
  extraArgs: []
  affinity: {}
  topologySpreadConstraints: []
  resources:
    requests:
      cpu: 500m
    limits:
      memory: 1Gi
