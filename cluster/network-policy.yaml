# Keeps other pods away from the pods of raycluster.yaml and rayjob.yaml. The ports between learners, and those of NCCL,
# ask for no token, and whoever reaches them can run code. The network plugin must enforce policies, as Calico and
# Cilium do.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: raft-ray
spec:
  podSelector:
    matchLabels: &ours { app.kubernetes.io/part-of: raft-ray }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: *ours
    # The dashboard and the metrics ask for the token. KubeRay's operator, a job's submitter and Prometheus need them.
    - ports:
        - { protocol: TCP, port: 8265 }
        - { protocol: TCP, port: 8080 }
