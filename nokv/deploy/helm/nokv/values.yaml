image:
  # Required. No image is published: build nokv/deploy/container/Dockerfile and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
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
nodeSelector: {}
tolerations: []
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
  resources:
    requests:
      cpu: 500m
    limits:
      memory: 1Gi
