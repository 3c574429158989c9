# run-kubeadm fills in the @WORDS@.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: { advertiseAddress: 10.99.0.1 }
nodeRegistration: { taints: [], imagePullPolicy: Never }
skipPhases: [preflight, addon/kube-proxy]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: "@VERSION@"
imageRepository: localhost
dns: { imageTag: test }
# The default includes the nodes' addresses.
networking: { serviceSubnet: 10.96.0.0/16 }
etcd:
  local: { imageRepository: "@REPOSITORY@", imageTag: "@TAG@" }
# Only the first node has an API server.
controlPlaneEndpoint: 10.99.0.1:6443
featureGates: { ControlPlaneKubeletLocalMode: false }
apiServer:
  # For assign-user.yaml.
  extraArgs:
    - { name: feature-gates, value: MutatingAdmissionPolicy=true }
    - { name: runtime-config, value: admissionregistration.k8s.io/v1beta1=true }
# With elections, these two exit on a busy machine.
controllerManager: { extraArgs: [{ name: leader-elect, value: "false" }] }
scheduler: { extraArgs: [{ name: leader-elect, value: "false" }] }
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
featureGates: { KubeletInUserNamespace: true, KubeletCrashLoopBackOffMax: true }
# Tests that provoke crashes would wait for up to five minutes.
crashLoopBackOff: { maxContainerRestartPeriod: 20s }
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: { nodefs.available: "0%", imagefs.available: "0%" }
