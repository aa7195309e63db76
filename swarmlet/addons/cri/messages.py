"""The messages of Kubernetes' container runtime interface, v1 (k8s.io/cri-api, api.proto).

Pure. What is for Windows is left out, and so are checkpoints and metrics: fields that are not known
are skipped on the wire. Enums are numbers there.
"""

from __future__ import annotations

import enum
from typing import Any

from swarmlet.grpc.messages import make_messages


class Namespaced(enum.IntEnum):
    """NamespaceMode: whose namespace a container is in."""

    POD = 0
    CONTAINER = 1
    NODE = 2
    TARGET = 3


class Running(enum.IntEnum):
    """ContainerState."""

    CREATED = 0
    RUNNING = 1
    EXITED = 2
    UNKNOWN = 3


#: PodSandboxState.
READY, NOT_READY = 0, 1
#: SecurityProfile.ProfileType.
UNCONFINED, LOCALHOST = 1, 2
#: Protocol.
PROTOCOLS = ("tcp", "udp", "sctp")
#: MountPropagation.
PROPAGATIONS = ("rprivate", "rslave", "rshared")
_SIGNAL_NAMES = (
    "ABRT ALRM BUS CHLD CHLD CONT FPE HUP ILL INT IO ABRT KILL PIPE IO PROF PWR QUIT SEGV STKFLT "
    "STOP SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ"
)
#: Signal: the image's; those with names (CLD, IOT and POLL by their usual ones); RTMIN to RTMAX.
SIGNALS = ("", *_SIGNAL_NAMES.split(), *map(str, range(34, 65)))

TABLE = {
    "VersionRequest": "1 version string",
    "VersionResponse": (
        "1 version string, 2 runtime_name string, 3 runtime_version string, 4 "
        "runtime_api_version string"
    ),
    "DNSConfig": "1 servers string*, 2 searches string*, 3 options string*",
    "PortMapping": "1 protocol int32, 2 container_port int32, 3 host_port int32, 4 host_ip string",
    "Mount": (
        "1 container_path string, 2 host_path string, 3 readonly bool, 4 selinux_relabel "
        "bool, 5 propagation int32, 6 uidMappings IDMapping*, 7 gidMappings IDMapping*, 8 "
        "recursive_read_only bool, 9 image ImageSpec, 10 image_sub_path string"
    ),
    "IDMapping": "1 host_id uint32, 2 container_id uint32, 3 length uint32",
    "UserNamespace": "1 mode int32, 2 uids IDMapping*, 3 gids IDMapping*",
    "NamespaceOption": (
        "1 network int32, 2 pid int32, 3 ipc int32, 4 target_id string, 5 userns_options "
        "UserNamespace"
    ),
    "Int64Value": "1 value int64",
    "LinuxSandboxSecurityContext": (
        "1 namespace_options NamespaceOption, 2 selinux_options SELinuxOption, 3 run_as_user "
        "Int64Value, 8 run_as_group Int64Value, 4 readonly_rootfs bool, 5 supplemental_groups "
        "int64*, 11 supplemental_groups_policy int32, 6 privileged bool, 9 seccomp "
        "SecurityProfile, 10 apparmor SecurityProfile"
    ),
    "SecurityProfile": "1 profile_type int32, 2 localhost_ref string",
    "LinuxPodSandboxConfig": (
        "1 cgroup_parent string, 2 security_context LinuxSandboxSecurityContext, 3 sysctls "
        "map:string, 4 overhead LinuxContainerResources, 5 resources LinuxContainerResources"
    ),
    "PodSandboxMetadata": "1 name string, 2 uid string, 3 namespace string, 4 attempt uint32",
    "PodSandboxConfig": (
        "1 metadata PodSandboxMetadata, 2 hostname string, 3 log_directory string, 4 "
        "dns_config DNSConfig, 5 port_mappings PortMapping*, 6 labels map:string, 7 "
        "annotations map:string, 8 linux LinuxPodSandboxConfig"
    ),
    "RunPodSandboxRequest": "1 config PodSandboxConfig, 2 runtime_handler string",
    "RunPodSandboxResponse": "1 pod_sandbox_id string",
    "StopPodSandboxRequest": "1 pod_sandbox_id string",
    "StopPodSandboxResponse": "",
    "RemovePodSandboxRequest": "1 pod_sandbox_id string",
    "RemovePodSandboxResponse": "",
    "PodSandboxStatusRequest": "1 pod_sandbox_id string, 2 verbose bool",
    "PodIP": "1 ip string",
    "PodSandboxNetworkStatus": "1 ip string, 2 additional_ips PodIP*",
    "Namespace": "2 options NamespaceOption",
    "LinuxPodSandboxStatus": "1 namespaces Namespace",
    "PodSandboxStatus": (
        "1 id string, 2 metadata PodSandboxMetadata, 3 state int32, 4 created_at int64, 5 "
        "network PodSandboxNetworkStatus, 6 linux LinuxPodSandboxStatus, 7 labels map:string, "
        "8 annotations map:string, 9 runtime_handler string"
    ),
    "PodSandboxStatusResponse": (
        "1 status PodSandboxStatus, 2 info map:string, 3 containers_statuses "
        "ContainerStatus*, 4 timestamp int64"
    ),
    "PodSandboxStateValue": "1 state int32",
    "PodSandboxFilter": "1 id string, 2 state PodSandboxStateValue, 3 label_selector map:string",
    "ListPodSandboxRequest": "1 filter PodSandboxFilter",
    "PodSandbox": (
        "1 id string, 2 metadata PodSandboxMetadata, 3 state int32, 4 created_at int64, 5 "
        "labels map:string, 6 annotations map:string, 7 runtime_handler string"
    ),
    "ListPodSandboxResponse": "1 items PodSandbox*",
    "PodSandboxStatsRequest": "1 pod_sandbox_id string",
    "PodSandboxStatsResponse": "1 stats PodSandboxStats",
    "PodSandboxStatsFilter": "1 id string, 2 label_selector map:string",
    "ListPodSandboxStatsRequest": "1 filter PodSandboxStatsFilter",
    "ListPodSandboxStatsResponse": "1 stats PodSandboxStats*",
    "PodSandboxAttributes": (
        "1 id string, 2 metadata PodSandboxMetadata, 3 labels map:string, 4 annotations map:string"
    ),
    "PodSandboxStats": "1 attributes PodSandboxAttributes, 2 linux LinuxPodSandboxStats",
    "LinuxPodSandboxStats": (
        "1 cpu CpuUsage, 2 memory MemoryUsage, 3 network NetworkUsage, 4 process "
        "ProcessUsage, 5 containers ContainerStats*"
    ),
    "NetworkUsage": (
        "1 timestamp int64, 2 default_interface NetworkInterfaceUsage, 3 interfaces "
        "NetworkInterfaceUsage*"
    ),
    "NetworkInterfaceUsage": (
        "1 name string, 2 rx_bytes UInt64Value, 3 rx_errors UInt64Value, 4 tx_bytes "
        "UInt64Value, 5 tx_errors UInt64Value"
    ),
    "ProcessUsage": "1 timestamp int64, 2 process_count UInt64Value",
    "ImageSpec": (
        "1 image string, 2 annotations map:string, 18 user_specified_image string, 19 "
        "runtime_handler string"
    ),
    "KeyValue": "1 key string, 2 value bytes",
    "LinuxContainerResources": (
        "1 cpu_period int64, 2 cpu_quota int64, 3 cpu_shares int64, 4 memory_limit_in_bytes "
        "int64, 5 oom_score_adj int64, 6 cpuset_cpus string, 7 cpuset_mems string, 8 "
        "hugepage_limits HugepageLimit*, 9 unified map:string, 10 memory_swap_limit_in_bytes "
        "int64"
    ),
    "HugepageLimit": "1 page_size string, 2 limit uint64",
    "SELinuxOption": "1 user string, 2 role string, 3 type string, 4 level string",
    "Capability": (
        "1 add_capabilities string*, 2 drop_capabilities string*, 3 add_ambient_capabilities "
        "string*"
    ),
    "LinuxContainerSecurityContext": (
        "1 capabilities Capability, 2 privileged bool, 3 namespace_options NamespaceOption, 4 "
        "selinux_options SELinuxOption, 5 run_as_user Int64Value, 12 run_as_group Int64Value, "
        "6 run_as_username string, 7 readonly_rootfs bool, 8 supplemental_groups int64*, 17 "
        "supplemental_groups_policy int32, 11 no_new_privs bool, 13 masked_paths string*, 14 "
        "readonly_paths string*, 15 seccomp SecurityProfile, 16 apparmor SecurityProfile, 9 "
        "apparmor_profile string, 10 seccomp_profile_path string"
    ),
    "LinuxContainerConfig": (
        "1 resources LinuxContainerResources, 2 security_context LinuxContainerSecurityContext"
    ),
    "LinuxContainerUser": "1 uid int64, 2 gid int64, 3 supplemental_groups int64*",
    "ContainerMetadata": "1 name string, 2 attempt uint32",
    "Device": "1 container_path string, 2 host_path string, 3 permissions string",
    "ContainerConfig": (
        "1 metadata ContainerMetadata, 2 image ImageSpec, 3 command string*, 4 args string*, "
        "5 working_dir string, 6 envs KeyValue*, 7 mounts Mount*, 8 devices Device*, 9 labels "
        "map:string, 10 annotations map:string, 11 log_path string, 12 stdin bool, 13 "
        "stdin_once bool, 14 tty bool, 15 linux LinuxContainerConfig, 17 CDI_devices CDIDevice*, "
        "18 stop_signal int32"
    ),
    "CDIDevice": "1 name string",
    "CreateContainerRequest": (
        "1 pod_sandbox_id string, 2 config ContainerConfig, 3 sandbox_config PodSandboxConfig"
    ),
    "CreateContainerResponse": "1 container_id string",
    "StartContainerRequest": "1 container_id string",
    "StartContainerResponse": "",
    "StopContainerRequest": "1 container_id string, 2 timeout int64",
    "StopContainerResponse": "",
    "RemoveContainerRequest": "1 container_id string",
    "RemoveContainerResponse": "",
    "ContainerStateValue": "1 state int32",
    "ContainerFilter": (
        "1 id string, 2 state ContainerStateValue, 3 pod_sandbox_id string, 4 label_selector "
        "map:string"
    ),
    "ListContainersRequest": "1 filter ContainerFilter",
    "Container": (
        "1 id string, 2 pod_sandbox_id string, 3 metadata ContainerMetadata, 4 image "
        "ImageSpec, 5 image_ref string, 6 state int32, 7 created_at int64, 8 labels "
        "map:string, 9 annotations map:string, 10 image_id string"
    ),
    "ListContainersResponse": "1 containers Container*",
    "ContainerStatusRequest": "1 container_id string, 2 verbose bool",
    "ContainerStatus": (
        "1 id string, 2 metadata ContainerMetadata, 3 state int32, 4 created_at int64, 5 "
        "started_at int64, 6 finished_at int64, 7 exit_code int32, 8 image ImageSpec, 9 "
        "image_ref string, 10 reason string, 11 message string, 12 labels map:string, 13 "
        "annotations map:string, 14 mounts Mount*, 15 log_path string, 16 resources "
        "ContainerResources, 17 image_id string, 18 user ContainerUser"
    ),
    "ContainerStatusResponse": "1 status ContainerStatus, 2 info map:string",
    "ContainerResources": "1 linux LinuxContainerResources",
    "ContainerUser": "1 linux LinuxContainerUser",
    "UpdateContainerResourcesRequest": (
        "1 container_id string, 2 linux LinuxContainerResources, 4 annotations map:string"
    ),
    "UpdateContainerResourcesResponse": "",
    "ExecSyncRequest": "1 container_id string, 2 cmd string*, 3 timeout int64",
    "ExecSyncResponse": "1 stdout bytes, 2 stderr bytes, 3 exit_code int32",
    "ExecRequest": (
        "1 container_id string, 2 cmd string*, 3 tty bool, 4 stdin bool, 5 stdout bool, 6 "
        "stderr bool"
    ),
    "ExecResponse": "1 url string",
    "AttachRequest": (
        "1 container_id string, 2 stdin bool, 3 tty bool, 4 stdout bool, 5 stderr bool"
    ),
    "AttachResponse": "1 url string",
    "PortForwardRequest": "1 pod_sandbox_id string, 2 port int32*",
    "PortForwardResponse": "1 url string",
    "ImageFilter": "1 image ImageSpec",
    "ListImagesRequest": "1 filter ImageFilter",
    "Image": (
        "1 id string, 2 repo_tags string*, 3 repo_digests string*, 4 size uint64, 5 uid "
        "Int64Value, 6 username string, 7 spec ImageSpec, 8 pinned bool"
    ),
    "ListImagesResponse": "1 images Image*",
    "ImageStatusRequest": "1 image ImageSpec, 2 verbose bool",
    "ImageStatusResponse": "1 image Image, 2 info map:string",
    "AuthConfig": (
        "1 username string, 2 password string, 3 auth string, 4 server_address string, 5 "
        "identity_token string, 6 registry_token string"
    ),
    "PullImageRequest": "1 image ImageSpec, 2 auth AuthConfig, 3 sandbox_config PodSandboxConfig",
    "PullImageResponse": "1 image_ref string",
    "RemoveImageRequest": "1 image ImageSpec",
    "RemoveImageResponse": "",
    "NetworkConfig": "1 pod_cidr string",
    "RuntimeConfig": "1 network_config NetworkConfig",
    "UpdateRuntimeConfigRequest": "1 runtime_config RuntimeConfig",
    "UpdateRuntimeConfigResponse": "",
    "RuntimeCondition": "1 type string, 2 status bool, 3 reason string, 4 message string",
    "RuntimeStatus": "1 conditions RuntimeCondition*",
    "StatusRequest": "1 verbose bool",
    "RuntimeHandlerFeatures": "1 recursive_read_only_mounts bool, 2 user_namespaces bool",
    "RuntimeHandler": "1 name string, 2 features RuntimeHandlerFeatures",
    "RuntimeFeatures": "1 supplemental_groups_policy bool",
    "StatusResponse": (
        "1 status RuntimeStatus, 2 info map:string, 3 runtime_handlers RuntimeHandler*, 4 "
        "features RuntimeFeatures"
    ),
    "ImageFsInfoRequest": "",
    "UInt64Value": "1 value uint64",
    "FilesystemIdentifier": "1 mountpoint string",
    "FilesystemUsage": (
        "1 timestamp int64, 2 fs_id FilesystemIdentifier, 3 used_bytes UInt64Value, 4 "
        "inodes_used UInt64Value"
    ),
    "ImageFsInfoResponse": (
        "1 image_filesystems FilesystemUsage*, 2 container_filesystems FilesystemUsage*"
    ),
    "ContainerStatsRequest": "1 container_id string",
    "ContainerStatsResponse": "1 stats ContainerStats",
    "ListContainerStatsRequest": "1 filter ContainerStatsFilter",
    "ContainerStatsFilter": "1 id string, 2 pod_sandbox_id string, 3 label_selector map:string",
    "ListContainerStatsResponse": "1 stats ContainerStats*",
    "ContainerAttributes": (
        "1 id string, 2 metadata ContainerMetadata, 3 labels map:string, 4 annotations map:string"
    ),
    "ContainerStats": (
        "1 attributes ContainerAttributes, 2 cpu CpuUsage, 3 memory MemoryUsage, 4 "
        "writable_layer FilesystemUsage, 5 swap SwapUsage"
    ),
    "CpuUsage": (
        "1 timestamp int64, 2 usage_core_nano_seconds UInt64Value, 3 usage_nano_cores UInt64Value"
    ),
    "MemoryUsage": (
        "1 timestamp int64, 2 working_set_bytes UInt64Value, 3 available_bytes UInt64Value, 4 "
        "usage_bytes UInt64Value, 5 rss_bytes UInt64Value, 6 page_faults UInt64Value, 7 "
        "major_page_faults UInt64Value"
    ),
    "SwapUsage": (
        "1 timestamp int64, 2 swap_available_bytes UInt64Value, 3 swap_usage_bytes UInt64Value"
    ),
    "ReopenContainerLogRequest": "1 container_id string",
    "ReopenContainerLogResponse": "",
    "GetEventsRequest": "",
    "ContainerEventResponse": (
        "1 container_id string, 2 container_event_type int32, 3 created_at int64, 4 "
        "pod_sandbox_status PodSandboxStatus, 5 containers_statuses ContainerStatus*"
    ),
    "ListMetricDescriptorsRequest": "",
    "ListMetricDescriptorsResponse": "",
    "RuntimeConfigRequest": "",
    "RuntimeConfigResponse": "1 linux LinuxRuntimeConfiguration",
    "LinuxRuntimeConfiguration": "1 cgroup_driver int32",
}

#: The classes by name. Made at run time, so nothing is known of their fields before.
MESSAGES: dict[str, Any] = make_messages("runtime.v1", TABLE)
