# A Ray cluster on machines in a cloud (here AWS), with Ray's own launcher:
#
#   ray get-auth-token --generate && chmod 600 ~/.ray/auth_token
#   ray up --disable-usage-stats cluster/ray-cluster-launcher.yaml
#   ray dashboard cluster/ray-cluster-launcher.yaml &     # forwards port 8265 to this machine
#   export RAY_AUTH_MODE=token RAY_ADDRESS=http://127.0.0.1:8265
#   cluster/submit.sh cluster data.train=/mnt/shared/train.jsonl run.wait_for_nodes=true
#   ray down cluster/ray-cluster-launcher.yaml
#
# For machines of your own, replace `provider` by {type: local, head_ip: ..., worker_ips: [...]}, and delete
# `max_workers`, `available_node_types` and `head_node_type`.
cluster_name: raft-ray
max_workers: 2
idle_timeout_minutes: 30

provider:
  type: aws
  region: us-east-1
  cache_stopped_nodes: false

auth:
  ssh_user: ubuntu

# These run on each machine before its container starts. Replace NFS_SERVER, for example by the DNS name of an EFS file
# system whose security group admits the nodes.
initialization_commands:
  - test -x /sbin/mount.nfs4 || (sudo apt-get update && sudo apt-get install -y nfs-common)
  - sudo mkdir -p /mnt/shared
  - mountpoint -q /mnt/shared || sudo mount -t nfs4 -o nfsvers=4.1,hard NFS_SERVER:/ /mnt/shared
  # The image's user.
  - sudo chown 1000 /mnt/shared

# Every node runs the image that cluster/Dockerfile builds; push it to a registry that the nodes can reach.
docker:
  image: raft-ray:gpu
  container_name: raft-ray
  run_options:
    - --ulimit nofile=65536:65536
    - --shm-size=64g
    - --env RAY_AUTH_MODE=token
    - --env RAY_USAGE_STATS_ENABLED=0
    - --env VLLM_NO_USAGE_STATS=1
    # A file system that all nodes mount at this place, for data, models and the run folder.
    - --volume /mnt/shared:/mnt/shared
    - --env RAFT_RAY_CACHE=/mnt/shared/cache
    - --env HF_HOME=/mnt/shared/huggingface

# Ray's ports run code for whoever reaches them: all nodes share this machine's token.
file_mounts:
  /home/ray/.ray/auth_token: ~/.ray/auth_token

available_node_types:
  head:
    node_config:
      # The finished model is written here: take one whose memory holds it.
      InstanceType: m5.2xlarge
      # GB, for the image; node types of one's own do not get Ray's default.
      BlockDeviceMappings: [{DeviceName: /dev/sda1, Ebs: {VolumeSize: 256}}]
    resources: {}
  gpu:
    min_workers: 2
    max_workers: 2
    node_config:
      # Add an ImageId of your region whose NVIDIA driver runs the image's CUDA; Ray's default is of Ubuntu 18.04.
      InstanceType: p4d.24xlarge
      BlockDeviceMappings: [{DeviceName: /dev/sda1, Ebs: {VolumeSize: 256}}]
    resources: {}
head_node_type: head

# The image has all that Ray would install.
setup_commands: []
head_setup_commands: []
head_start_ray_commands:
  - ray stop
  - >-
    ulimit -n 65536; RAY_AUTH_MODE=token ray start --head --port=6379 --disable-usage-stats
    --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
  - ray stop
  - ulimit -n 65536; RAY_AUTH_MODE=token ray start --address=$RAY_HEAD_IP:6379
