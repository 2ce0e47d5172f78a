# One run as a Kubernetes job: KubeRay makes the cluster, runs raft-ray on it, and removes it again.
# Needs the KubeRay operator (1.6 or later).
#
#   kubectl create secret generic raft-ray-token --from-literal=auth_token="$(openssl rand -hex 32)"
#   kubectl apply -f cluster/network-policy.yaml -f cluster/rayjob.yaml
#   kubectl logs -f job/raft-ray-run
#
# Change `entrypoint` for your data. The job goes on with the run in `run.dir`, if there is one; name another for a new
# run.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: raft-ray-run
spec:
  entrypoint: >-
    python -m raft_ray run cluster data.train=/mnt/shared/train.jsonl data.test=/mnt/shared/test.jsonl
    run.dir=/mnt/shared/runs/raft run.resume=true
  submissionMode: K8sJobMode
  shutdownAfterJobFinishes: true
  ttlSecondsAfterFinished: 600
  # The run restarts what dies by itself, but its head: then a new cluster goes on from the last checkpoint.
  backoffLimit: 2
  rayClusterSpec:
    rayVersion: 2.61.0
    # Ray's ports run code for whoever reaches them: every pod, every client and the operator need the token.
    authOptions: { mode: token, secretName: raft-ray-token }
    headGroupSpec:
      rayStartParams:
        dashboard-host: 0.0.0.0
      template:
        metadata: { labels: { app.kubernetes.io/part-of: raft-ray } }
        spec:
          # The image's user, who else may not write to the volume. NFS leaves owners alone: `chown 1000` it there.
          securityContext: &access { fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch }
          containers:
            - name: ray-head
              image: raft-ray:gpu
              ports:
                - { containerPort: 6379, name: gcs-server }
                - { containerPort: 8265, name: dashboard }
                - { containerPort: 10001, name: client }
                - { containerPort: 8080, name: metrics }
              env:
                # Converted models are kept where all nodes find them.
                - &cache { name: RAFT_RAY_CACHE, value: /mnt/shared/cache }
                - &hub { name: HF_HOME, value: /mnt/shared/huggingface }
                - &ray-stats { name: RAY_USAGE_STATS_ENABLED, value: "0" }
                - &vllm-stats { name: VLLM_NO_USAGE_STATS, value: "1" }
                # CUDA's image would show this pod, which asks for no GPU, all those of its node.
                - { name: NVIDIA_VISIBLE_DEVICES, value: void }
              resources:
                # The driver runs here, and the finished model is written here.
                requests: { cpu: "4", memory: 32Gi, ephemeral-storage: 50Gi }
                limits: { cpu: "4", memory: 32Gi, ephemeral-storage: 50Gi }
              volumeMounts: &mounts
                - { name: shared, mountPath: /mnt/shared }
                - { name: shm, mountPath: /dev/shm }
                - { name: scratch, mountPath: /tmp }
          volumes: &volumes
            # Run folder, data and models: a claim that all nodes can write (ReadWriteMany).
            - name: shared
              persistentVolumeClaim: { claimName: raft-ray-shared }
            # Ray's object store, through which rollouts, targets and weights travel.
            - name: shm
              emptyDir: { medium: Memory, sizeLimit: 64Gi }
            # Checkpoints before their upload, and objects that Ray spills. It counts as `ephemeral-storage`.
            - name: scratch
              emptyDir: {}
    enableInTreeAutoscaling: true
    workerGroupSpecs:
      # The learners are placed first and packed, so they take this pod. Its number stays fixed.
      - groupName: learners
        replicas: 1
        minReplicas: 1
        maxReplicas: 1
        rayStartParams: {}
        template:
          metadata: { labels: { app.kubernetes.io/part-of: raft-ray } }
          spec:
            securityContext: *access
            containers:
              - name: ray-worker
                image: raft-ray:gpu
                env: &env [*cache, *hub, *ray-stats, *vllm-stats]
                resources:
                  requests: { cpu: "32", memory: 256Gi, ephemeral-storage: 200Gi, nvidia.com/gpu: "8" }
                  limits: { cpu: "32", memory: 256Gi, ephemeral-storage: 200Gi, nvidia.com/gpu: "8" }
                volumeMounts: *mounts
            volumes: *volumes
      # One pod per rollout actor or teacher. More come with `raft-ray scale` or rollout.max_actors.
      - groupName: rollouts
        replicas: 6
        minReplicas: 6
        maxReplicas: 32
        rayStartParams: {}
        template:
          metadata: { labels: { app.kubernetes.io/part-of: raft-ray } }
          spec:
            securityContext: *access
            containers:
              - name: ray-worker
                image: raft-ray:gpu
                env: *env
                resources:
                  requests: { cpu: "6", memory: 64Gi, ephemeral-storage: 50Gi, nvidia.com/gpu: "1" }
                  limits: { cpu: "6", memory: 64Gi, ephemeral-storage: 50Gi, nvidia.com/gpu: "1" }
                volumeMounts: *mounts
            volumes: *volumes
