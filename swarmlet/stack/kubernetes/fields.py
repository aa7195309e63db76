"""The table of what becomes of each field of the supported kinds, and the check by it. Pure.

A field is honored, or has no effect here, or is refused. It is refused if ignoring it would change
which programs run, when or where they run, which data or rights they have, or who can reach them.
Fields that only tune a Kubernetes cluster, or the way it balances traffic, have no effect.

The names of the types are those of the Kubernetes API, and a test compares the table with its
schema. The readers refuse those values of honored fields that they cannot translate.
"""

from __future__ import annotations

import difflib
import enum
import re
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from swarmlet.stack.document import Findings, Items, Map, Path, Spot, text_of

NO_MEANING = "has no meaning here"
#: How similar an unknown name must be to a known one to count as misspelled.
MISSPELT = 0.8


class Treatment(enum.Enum):
    HONORED = enum.auto()
    NO_EFFECT = enum.auto()
    REFUSED = enum.auto()
    #: A type of volume. pods.py refuses it where a container mounts it.
    REFUSED_IF_MOUNTED = enum.auto()


class Rule(NamedTuple):
    treatment: Treatment
    #: The type of an honored field's value, or of its entries, if that has fields of its own.
    type: str = ""
    #: What the user is told. Empty if there is nothing to know, as with a server's bookkeeping.
    message: str = ""
    #: Values that ask for what happens here anyway. `kubectl get -o yaml` writes every default.
    harmless: Collection[str] = ()


type Rules = dict[str, Rule]


def honored(names: str = "", /, **types: str) -> Rules:
    """*names* are plain values, and *types* are the fields that have fields of their own."""
    fields = dict.fromkeys(names.split(), "") | types
    return {name: Rule(Treatment.HONORED, type_) for name, type_ in fields.items()}


def silent(names: str) -> Rules:
    return dict.fromkeys(names.split(), Rule(Treatment.NO_EFFECT))


def noted(names: str, message: str = NO_MEANING, *, unless: str = "") -> Rules:
    return dict.fromkeys(names.split(), Rule(Treatment.NO_EFFECT, "", message, unless.split()))


def refused(names: str, reason: str, *, unless: str = "") -> Rules:
    rule = Rule(Treatment.REFUSED, "", f"is not supported: {reason}", unless.split())
    return dict.fromkeys(names.split(), rule)


def _unsupported_volumes(names: str) -> Rules:
    return dict.fromkeys(names.split(), Rule(Treatment.REFUSED_IF_MOUNTED))


def _object(spec: str) -> Rules:
    return honored("apiVersion kind", metadata="ObjectMeta", spec=spec) | silent("status")


_HISTORY = noted("revisionHistoryLimit", unless="10")
_REPLICATED = honored("minReadySeconds replicas", template="PodTemplateSpec") | silent("selector")
_ON_DELETE = refused(
    "type", "a change would replace the tasks at once; write RollingUpdate", unless="RollingUpdate"
)
_OWN_HOST = refused(
    "host", "only the container itself is asked; use exec", unless="localhost 127.0.0.1 ::1"
)
_FILE_OWNER = "the files would belong to root; use fsGroup"
_DEFAULT_USER = refused("defaultUser", _FILE_OWNER, unless="0")
_USER = refused("user", _FILE_OWNER, unless="0")
_DEVICE_CLAIM = "the device would be missing; write a limit such as nvidia.com/gpu: 1"
_BLOCK_DEVICE = "a volume is always a directory; mount a hostPath of the type BlockDevice"
_GROUP_START = "each task is placed and started by itself; remove it"
_SECURITY = (
    honored(
        "runAsGroup runAsNonRoot runAsUser",
        appArmorProfile="AppArmorProfile",
        seccompProfile="SeccompProfile",
    )
    | noted("seLinuxOptions")
    | silent("windowsOptions")
)
_STORAGE = (
    honored("accessModes storageClassName")
    | noted("volumeAttributesClassName")
    | refused("volumeMode", _BLOCK_DEVICE, unless="Filesystem")
)
_DRIVERS = _unsupported_volumes(
    "awsElasticBlockStore azureDisk azureFile cephfs cinder csi fc flexVolume flocker "
    "gcePersistentDisk glusterfs iscsi photonPersistentDisk portworxVolume quobyte rbd scaleIO "
    "storageos vsphereVolume"
)
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"

#: The types of whole objects.
KINDS: Mapping[str, Rules] = {
    "ConfigMap": honored("apiVersion kind binaryData data", metadata="ObjectMeta")
    | silent("immutable"),
    "CronJob": _object("CronJobSpec"),
    "DaemonSet": _object("DaemonSetSpec"),
    "Deployment": _object("DeploymentSpec"),
    "HorizontalPodAutoscaler": _object("HorizontalPodAutoscalerSpec"),
    "Ingress": _object("IngressSpec"),
    "Job": _object("JobSpec"),
    "Namespace": honored("apiVersion kind", metadata="ObjectMeta") | silent("spec status"),
    "PersistentVolume": _object("PersistentVolumeSpec"),
    "PersistentVolumeClaim": _object("PersistentVolumeClaimSpec"),
    "Pod": _object("PodSpec"),
    "ReplicaSet": _object("ReplicaSetSpec"),
    "ReplicationController": _object("ReplicationControllerSpec"),
    "Secret": honored("apiVersion kind data stringData", metadata="ObjectMeta")
    | silent("immutable type"),
    "Service": _object("ServiceSpec"),
    "StatefulSet": _object("StatefulSetSpec"),
}

TYPES: Mapping[str, Rules] = {
    **KINDS,
    "ObjectMeta": honored("annotations labels name namespace")
    | noted("deletionGracePeriodSeconds deletionTimestamp generateName")
    | silent("creationTimestamp finalizers generation managedFields ownerReferences")
    | silent("resourceVersion selfLink uid"),
    "LabelSelector": honored("matchLabels", matchExpressions="LabelSelectorRequirement"),
    "LabelSelectorRequirement": honored("key operator values"),
    # Workloads
    "ReplicaSetSpec": _REPLICATED,
    "ReplicationControllerSpec": _REPLICATED,
    "DeploymentSpec": _REPLICATED
    | _HISTORY
    | honored(strategy="DeploymentStrategy")
    | noted("progressDeadlineSeconds", unless="600")
    | refused("paused", "the change would be rolled out; apply it when it is to go out"),
    "DeploymentStrategy": honored("type", rollingUpdate="RollingUpdateDeployment"),
    "RollingUpdateDeployment": honored("maxSurge maxUnavailable"),
    "DaemonSetSpec": _HISTORY
    | honored("minReadySeconds", template="PodTemplateSpec")
    | honored(updateStrategy="DaemonSetUpdateStrategy")
    | silent("selector"),
    "DaemonSetUpdateStrategy": _ON_DELETE | honored(rollingUpdate="RollingUpdateDaemonSet"),
    "RollingUpdateDaemonSet": honored("maxUnavailable")
    | noted("maxSurge", "is not kept: a node's old task stops first", unless="0 0%"),
    "StatefulSetSpec": _REPLICATED
    | _HISTORY
    | honored(
        "serviceName",
        ordinals="StatefulSetOrdinals",
        persistentVolumeClaimRetentionPolicy="StatefulSetPersistentVolumeClaimRetentionPolicy",
        updateStrategy="StatefulSetUpdateStrategy",
        volumeClaimTemplates="PersistentVolumeClaim",
    )
    | silent("podManagementPolicy"),
    "StatefulSetOrdinals": refused("start", "the tasks are numbered from 0; remove it", unless="0"),
    "StatefulSetPersistentVolumeClaimRetentionPolicy": noted(
        "whenDeleted whenScaled", "is not kept: volumes stay until you remove them", unless="Retain"
    ),
    "StatefulSetUpdateStrategy": _ON_DELETE
    | honored(rollingUpdate="RollingUpdateStatefulSetStrategy"),
    "RollingUpdateStatefulSetStrategy": noted(
        "maxUnavailable", "is not kept: an update replaces the tasks one by one", unless="1"
    )
    | refused("partition", "an update would replace all tasks; remove it", unless="0"),
    "CronJobSpec": honored(
        "concurrencyPolicy failedJobsHistoryLimit schedule startingDeadlineSeconds "
        "successfulJobsHistoryLimit suspend timeZone",
        jobTemplate="JobTemplateSpec",
    ),
    "JobTemplateSpec": honored(spec="JobSpec") | silent("metadata"),
    "JobSpec": honored(
        "backoffLimit backoffLimitPerIndex completionMode completions parallelism suspend",
        template="PodTemplateSpec",
    )
    | silent("manualSelector selector")
    | noted("podReplacementPolicy", unless="TerminatingOrFailed")
    | noted("ttlSecondsAfterFinished", "is not kept: a finished job stays until you remove it")
    | refused("activeDeadlineSeconds", "the job would not be stopped; use `timeout` in its command")
    | refused("managedBy", "the job would run here", unless="kubernetes.io/job-controller")
    | refused("maxFailedIndexes podFailurePolicy", "the job would go on; use backoffLimit")
    | refused("successPolicy", "every completion would have to succeed; remove it")
    | refused("scheduling", _GROUP_START),
    # Pods
    "PodTemplateSpec": honored(metadata="ObjectMeta", spec="PodSpec"),
    "PodSpec": honored(
        "hostIPC hostNetwork hostPID hostUsers hostname hostnameOverride nodeName nodeSelector "
        "restartPolicy serviceAccountName shareProcessNamespace terminationGracePeriodSeconds",
        affinity="Affinity",
        containers="Container",
        dnsConfig="PodDNSConfig",
        hostAliases="HostAlias",
        initContainers="Container",
        os="PodOS",
        securityContext="PodSecurityContext",
        topologySpreadConstraints="TopologySpreadConstraint",
        volumes="Volume",
    )
    | silent("automountServiceAccountToken enableServiceLinks ephemeralContainers")
    | silent("serviceAccount tolerations")
    | noted("evictionResponders overhead priority priorityClassName readinessGates")
    | noted("preemptionPolicy", unless="PreemptLowerPriority")
    | noted("schedulerName", unless="default-scheduler")
    | noted("imagePullSecrets", "write `swarmlet login`, and --with-registry-auth here")
    | noted("subdomain", "is not kept: only the pods of a StatefulSet have names below a Service")
    | noted(
        "dnsPolicy",
        "is not kept: tasks find Services by name, but with hostNetwork they never do",
        unless="ClusterFirst",
    )
    | refused("activeDeadlineSeconds", "the pod would not be stopped; use `timeout` in its command")
    | refused("resourceClaims", _DEVICE_CLAIM)
    | refused("resources", "the pod would have no limits; give them to its containers")
    | refused("schedulingGates", "the pod would start at once; apply it when it is to start")
    | refused("schedulingGroup", _GROUP_START)
    | refused("setHostnameAsFQDN", "the host name would be the short one; write hostnameOverride")
    # NVIDIA's runtime only adds the devices, which every task can have here.
    | refused(
        "runtimeClassName", "the tasks would get the usual runtime; remove it", unless="nvidia runc"
    ),
    "PodOS": refused("name", "all nodes run Linux", unless="linux"),
    "PodDNSConfig": honored("nameservers searches", options="PodDNSConfigOption"),
    "PodDNSConfigOption": honored("name value"),
    "HostAlias": honored("hostnames ip"),
    "PodSecurityContext": _SECURITY
    | honored("fsGroup supplementalGroups", sysctls="Sysctl")
    | noted("fsGroupChangePolicy seLinuxChangePolicy")
    | refused(
        "supplementalGroupsPolicy", "the user would keep the groups of the image", unless="Merge"
    ),
    "Sysctl": honored("name value"),
    "AppArmorProfile": honored("localhostProfile type"),
    "SeccompProfile": honored("type") | silent("localhostProfile"),  # its type is refused
    # Placement
    "Affinity": honored(
        nodeAffinity="NodeAffinity", podAffinity="PodAffinity", podAntiAffinity="PodAntiAffinity"
    ),
    "NodeAffinity": honored(**{_REQUIRED: "NodeSelector"})
    | noted(_PREFERRED, "is not kept: only what is required of a node is"),
    "NodeSelector": honored(nodeSelectorTerms="NodeSelectorTerm"),
    "NodeSelectorTerm": honored(
        matchExpressions="NodeSelectorRequirement", matchFields="NodeSelectorRequirement"
    ),
    "NodeSelectorRequirement": honored("key operator values"),
    "PodAffinity": noted(_PREFERRED, "is not kept: tasks are placed whatever else runs on a node")
    | refused(_REQUIRED, "the tasks would run on any node; give both workloads a nodeSelector"),
    "PodAntiAffinity": honored(
        **{_REQUIRED: "PodAffinityTerm", _PREFERRED: "WeightedPodAffinityTerm"}
    ),
    "WeightedPodAffinityTerm": honored(podAffinityTerm="PodAffinityTerm") | silent("weight"),
    "PodAffinityTerm": honored(
        "mismatchLabelKeys namespaces topologyKey", labelSelector="LabelSelector"
    )
    | noted("matchLabelKeys namespaceSelector"),
    "TopologySpreadConstraint": honored("topologyKey", labelSelector="LabelSelector")
    | noted("maxSkew minDomains", unless="1")
    | noted("matchLabelKeys nodeAffinityPolicy nodeTaintsPolicy")
    | refused(
        "whenUnsatisfiable",
        "tasks are spread as far as possible, and never wait for that; write ScheduleAnyway",
        unless="ScheduleAnyway",
    ),
    # Containers
    "Container": honored(
        "args command image imagePullPolicy name restartPolicy stdin tty workingDir",
        env="EnvVar",
        envFrom="EnvFromSource",
        lifecycle="Lifecycle",
        livenessProbe="Probe",
        ports="ContainerPort",
        readinessProbe="Probe",
        resources="ResourceRequirements",
        securityContext="SecurityContext",
        startupProbe="Probe",
        volumeMounts="VolumeMount",
    )
    | noted("resizePolicy stdinOnce")
    | noted("terminationMessagePath", unless="/dev/termination-log")
    | noted("terminationMessagePolicy", unless="File")
    | refused("restartPolicyRules", "restarts do not depend on the exit code; remove it")
    | refused("volumeDevices", _BLOCK_DEVICE),
    "ContainerPort": honored("containerPort hostIP hostPort name protocol"),
    "ResourceRequirements": honored("limits requests") | refused("claims", _DEVICE_CLAIM),
    "SecurityContext": _SECURITY
    | honored("allowPrivilegeEscalation privileged readOnlyRootFilesystem")
    | honored(capabilities="Capabilities")
    | refused("procMount", "parts of /proc would stay masked; remove it", unless="Default"),
    "Capabilities": honored("add drop"),
    "EnvVar": honored("name value", valueFrom="EnvVarSource"),
    "EnvVarSource": honored(
        configMapKeyRef="ConfigMapKeySelector",
        fieldRef="ObjectFieldSelector",
        resourceFieldRef="ResourceFieldSelector",
        secretKeyRef="SecretKeySelector",
    )
    | refused("fileKeyRef", "the variable would be missing; read the file in the command"),
    "ConfigMapKeySelector": honored("key name optional"),
    "SecretKeySelector": honored("key name optional"),
    "ObjectFieldSelector": honored("fieldPath") | silent("apiVersion"),
    "ResourceFieldSelector": honored("containerName divisor resource"),
    "EnvFromSource": honored(
        "prefix", configMapRef="ConfigMapEnvSource", secretRef="SecretEnvSource"
    ),
    "ConfigMapEnvSource": honored("name optional"),
    "SecretEnvSource": honored("name optional"),
    "Probe": honored(
        "failureThreshold initialDelaySeconds periodSeconds timeoutSeconds",
        exec="ExecAction",
        grpc="GRPCAction",
        httpGet="HTTPGetAction",
        tcpSocket="TCPSocketAction",
    )
    | noted("successThreshold", "is not kept: one success is enough", unless="1")
    | noted("terminationGracePeriodSeconds", "is not kept: that of the pod is used"),
    "Lifecycle": honored("stopSignal", postStart="LifecycleHandler", preStop="LifecycleHandler"),
    "LifecycleHandler": honored(exec="ExecAction", httpGet="HTTPGetAction", sleep="SleepAction")
    | silent("tcpSocket"),  # Kubernetes does not run it either
    "ExecAction": honored("command"),
    "SleepAction": honored("seconds"),
    "TCPSocketAction": honored("port") | _OWN_HOST,
    "GRPCAction": honored("port service")
    | refused("mode", "the probe would not use TLS; use exec", unless="Plaintext"),
    "HTTPGetAction": honored("path port scheme", httpHeaders="HTTPHeader")
    | _OWN_HOST
    | refused("protocol", "the request would use HTTP/1.1; use exec", unless="HTTP1"),
    "HTTPHeader": honored("name value"),
    # Volumes
    "VolumeMount": honored("mountPath mountPropagation name readOnly subPath")
    | silent("recursiveReadOnly")
    | refused("bindMountOptions", "the volume would be mounted without them; remove it")
    | refused("subPathExpr", "the whole volume would be mounted; write subPath"),
    "Volume": _DRIVERS
    | _unsupported_volumes("gitRepo image")
    | honored(
        "name",
        configMap="ConfigMapVolumeSource",
        downwardAPI="DownwardAPIVolumeSource",
        emptyDir="EmptyDirVolumeSource",
        ephemeral="EphemeralVolumeSource",
        hostPath="HostPathVolumeSource",
        nfs="NFSVolumeSource",
        persistentVolumeClaim="PersistentVolumeClaimVolumeSource",
        projected="ProjectedVolumeSource",
        secret="SecretVolumeSource",
    ),
    "ConfigMapVolumeSource": honored("defaultMode name optional", items="KeyToPath")
    | _DEFAULT_USER,
    "SecretVolumeSource": honored("defaultMode optional secretName", items="KeyToPath")
    | _DEFAULT_USER,
    "KeyToPath": honored("key mode path") | _USER,
    "DownwardAPIVolumeSource": honored("defaultMode", items="DownwardAPIVolumeFile")
    | _DEFAULT_USER,
    "DownwardAPIVolumeFile": _USER
    | honored("mode path", fieldRef="ObjectFieldSelector")
    | honored(resourceFieldRef="ResourceFieldSelector"),
    "ProjectedVolumeSource": honored("defaultMode", sources="VolumeProjection") | _DEFAULT_USER,
    "VolumeProjection": honored(
        configMap="ConfigMapProjection",
        downwardAPI="DownwardAPIProjection",
        secret="SecretProjection",
    )
    | noted("serviceAccountToken")
    | refused("clusterTrustBundle podCertificate", "the files would be missing; use a Secret"),
    "ConfigMapProjection": honored("name optional", items="KeyToPath"),
    "SecretProjection": honored("name optional", items="KeyToPath"),
    "DownwardAPIProjection": honored(items="DownwardAPIVolumeFile"),
    "EmptyDirVolumeSource": honored("medium sizeLimit")
    | refused("mode", "the directory would be writable for every user; remove it"),
    "EphemeralVolumeSource": honored(volumeClaimTemplate="PersistentVolumeClaimTemplate"),
    "PersistentVolumeClaimTemplate": honored(spec="PersistentVolumeClaimSpec") | silent("metadata"),
    "HostPathVolumeSource": honored("path type"),
    "LocalVolumeSource": honored("path") | noted("fsType"),
    "NFSVolumeSource": honored("path readOnly server"),
    "PersistentVolumeClaimVolumeSource": honored("claimName readOnly"),
    "PersistentVolumeClaimSpec": _STORAGE
    | honored("volumeName", resources="VolumeResourceRequirements", selector="LabelSelector")
    | refused(
        "dataSource dataSourceRef",
        "the volume would start empty; remove it, and fill it with `swarmlet volume restore`",
    ),
    "VolumeResourceRequirements": honored("requests") | silent("limits"),
    "PersistentVolumeSpec": _STORAGE
    | _DRIVERS
    | honored(
        "capacity mountOptions",
        claimRef="ObjectReference",
        hostPath="HostPathVolumeSource",
        local="LocalVolumeSource",
        nfs="NFSVolumeSource",
        nodeAffinity="VolumeNodeAffinity",
    )
    | silent("persistentVolumeReclaimPolicy"),
    "ObjectReference": honored("name namespace")
    | silent("apiVersion fieldPath kind resourceVersion uid"),
    "VolumeNodeAffinity": honored(required="NodeSelector"),
    # Services, Ingresses and autoscalers
    "ServiceSpec": honored(
        "clusterIP externalName publishNotReadyAddresses selector type", ports="ServicePort"
    )
    | silent("allocateLoadBalancerNodePorts clusterIPs healthCheckNodePort ipFamilies")
    | noted("loadBalancerClass sessionAffinityConfig trafficDistribution")
    | noted("ipFamilyPolicy", unless="SingleStack")
    | noted("externalIPs loadBalancerIP", "is not kept; type: LoadBalancer opens every node's port")
    | noted(
        "externalTrafficPolicy internalTrafficPolicy",
        "is not kept: a connection may reach a task on any node",
        unless="Cluster",
    )
    | noted(
        "sessionAffinity",
        "is not kept: each connection of a client may reach another task",
        unless="None",
    )
    | refused(
        "loadBalancerSourceRanges",
        "the ports would be open to all who reach a node; use a firewall, and remove it",
        unless="0.0.0.0/0 ::/0",
    ),
    "ServicePort": honored("name nodePort port protocol targetPort") | noted("appProtocol"),
    "IngressSpec": honored(defaultBackend="IngressBackend", rules="IngressRule", tls="IngressTLS")
    | silent("ingressClassName"),
    "IngressTLS": honored("hosts secretName"),
    "IngressRule": honored("host", http="HTTPIngressRuleValue"),
    "HTTPIngressRuleValue": honored(paths="HTTPIngressPath"),
    "HTTPIngressPath": honored("path pathType", backend="IngressBackend"),
    "IngressBackend": honored(service="IngressServiceBackend")
    | refused("resource", "a route can only lead to a Service"),
    "IngressServiceBackend": honored("name", port="ServiceBackendPort"),
    "ServiceBackendPort": honored("name number"),
    "HorizontalPodAutoscalerSpec": honored(
        "maxReplicas minReplicas targetCPUUtilizationPercentage",
        behavior="HorizontalPodAutoscalerBehavior",
        metrics="MetricSpec",
        scaleTargetRef="CrossVersionObjectReference",
    ),
    "CrossVersionObjectReference": honored("name") | silent("apiVersion kind"),
    "HorizontalPodAutoscalerBehavior": honored(
        scaleDown="HPAScalingRules", scaleUp="HPAScalingRules"
    ),
    "HPAScalingRules": noted(
        "policies stabilizationWindowSeconds tolerance", "is not kept: the swarm sets the pace"
    )
    | refused("selectPolicy", "the service would still be scaled; remove it", unless="Max Min"),
    "MetricSpec": honored(resource="ResourceMetricSource")
    | silent("type")
    | refused(
        "containerResource external object pods",
        "only the cpu and memory of whole pods are measured; write type: Resource",
    ),
    "ResourceMetricSource": honored("name", target="MetricTarget"),
    "MetricTarget": honored("averageUtilization averageValue")
    | silent("type")
    | refused("value", "only averages are measured; write averageValue"),
}


def check_fields(objects: Iterable[tuple[str, Spot]], findings: Findings) -> None:
    """Report the fields that are not honored in *objects*, each of which comes with its kind.

    Call this after the readers have run. It also reports an honored field that they did not read
    in its place, such as the sizeLimit of an emptyDir on disk.
    """
    checker = _Checker(findings.asked)
    for kind, spot in objects:
        checker.check(spot, kind)


class _Checker:
    def __init__(self, asked: Iterable[Path]) -> None:
        #: The keys that the readers looked for in each map. A map with none was read as a whole.
        self._asked: dict[Path, set[str]] = {}
        for path in asked:
            self._asked.setdefault(path[:-1], set()).add(str(path[-1]))

    def check(self, spot: Spot, type_: str) -> None:
        value = spot.value
        if isinstance(value, Items) and type_:
            for index, (entry, place) in enumerate(value.placed()):
                self.check(Spot(entry, spot.findings, (*spot.path, index), place), type_)
        elif isinstance(value, Map):
            for key, entry in value.items():
                if entry is not False and entry not in (None, "", [], {}):
                    field = Spot(entry, spot.findings, (*spot.path, key), value.place_of(key))
                    self._check_field(field, key, type_, self._asked.get(spot.path, ()))

    def _check_field(self, field: Spot, key: str, type_: str, asked: Collection[str]) -> None:
        rule = TYPES[type_].get(key) if type_ else None
        if rule is None:
            if key not in asked and (type_ or asked):
                _report_unknown(field, key, type_, TYPES[type_] if type_ else asked)
        elif rule.treatment is Treatment.HONORED:
            if key in asked or not asked or (rule.type and _is_never_read(rule.type)):
                self.check(field, rule.type)
            elif field.value != 0:
                field.remark(NO_MEANING)
        elif rule.message and not _is_harmless(field, rule):
            if rule.treatment is Treatment.REFUSED:
                field.refuse(rule.message)
            elif field.value != 0:
                field.remark(rule.message)


def _is_never_read(type_: str) -> bool:
    """Whether the table alone deals with all that a value of this type can contain."""
    return all(
        rule.treatment is not Treatment.HONORED or (rule.type and _is_never_read(rule.type))
        for rule in TYPES[type_].values()
    )


def _is_harmless(field: Spot, rule: Rule) -> bool:
    values = field.value if isinstance(field.value, list) else [field.value]
    return all(text_of(value) in rule.harmless for value in values)


def _report_unknown(field: Spot, key: str, type_: str, known: Iterable[str]) -> None:
    close = difflib.get_close_matches(key, known, 1, MISSPELT)
    # Names that differ only in their capitals, such as hostPID and hostIPC, are two things.
    if close and re.sub("[A-Z]", "", key) != re.sub("[A-Z]", "", close[0]):
        field.refuse(f"is not known; do you mean {close[0]}?")
    else:
        field.remark(f"is not a field of a {type_}, and is ignored" if type_ else NO_MEANING)
