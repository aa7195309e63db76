"""BuildKit's messages, as far as they are used: numbers, names and kinds of their fields. Pure."""

from __future__ import annotations

from swarmlet.grpc.messages import make_messages

TIMESTAMP = "1 seconds int64, 2 nanos int32"

control = make_messages(
    "moby.buildkit.v1",
    {
        "Timestamp": TIMESTAMP,
        "Exporter": "1 Type string, 2 Attrs map:string",
        "CacheEntry": "1 Type string, 2 Attrs map:string",
        "CacheOptions": "4 Exports CacheEntry*, 5 Imports CacheEntry*",
        "Definition": "",
        "SolveRequest": "1 Ref string, 2 Definition Definition, 3 Exporter string, "
        "4 ExporterAttrs map:string, 5 Session string, 6 Frontend string, "
        "7 FrontendAttrs map:string, 8 Cache CacheOptions, 9 Entitlements string*, "
        "13 Exporters Exporter*",
        "SolveResponse": "1 ExporterResponse map:string",
        "StatusRequest": "1 Ref string",
        "Vertex": "1 digest string, 3 name string, 4 cached bool, 5 started Timestamp, "
        "6 completed Timestamp, 7 error string",
        "VertexLog": "1 vertex string, 2 timestamp Timestamp, 3 stream int64, 4 msg bytes",
        "VertexWarning": "1 vertex string, 2 level int64, 3 short bytes",
        "StatusResponse": "1 vertexes Vertex*, 3 logs VertexLog*, 4 warnings VertexWarning*",
        "Platform": "1 Architecture string, 2 OS string, 3 Variant string",
        "WorkerRecord": "1 ID string, 2 Labels map:string, 3 platforms Platform*",
        "ListWorkersResponse": "1 record WorkerRecord*",
        "BuildkitVersion": "1 package string, 2 version string, 3 revision string",
        "InfoResponse": "1 buildkitVersion BuildkitVersion",
        "UsageRecord": "1 ID string, 4 Size int64, 6 CreatedAt Timestamp, 9 Description string, "
        "10 RecordType string",
        "DiskUsageResponse": "1 record UsageRecord*",
        "PruneRequest": "1 filter string*, 2 all bool, 3 keepDuration int64, "
        "4 reservedSpace int64, 5 maxUsedSpace int64, 6 minFreeSpace int64",
    },
)
gateway = make_messages(
    "moby.buildkit.v1.frontend",
    {
        "APICap": "1 ID string, 2 Enabled bool",
        "PongResponse": "1 FrontendAPICaps APICap*, 2 LLBCaps APICap*",
        "Input": "1 digest string",
        "SourceOp": "1 identifier string",
        "Op": "1 inputs Input*, 3 source SourceOp",
        "OpMetadata": "",
        "Definition": "1 ops bytes*, 2 metadata map:OpMetadata",
        "SolveRequest": "1 Definition Definition, 2 Frontend string, 3 FrontendOpt map:string, "
        "13 FrontendInputs map:Definition",
        "Ref": "1 id string, 2 graph Definition",
        "RefMap": "1 refs map:Ref",
        "Result": "1 refDeprecated string, 3 ref Ref, 4 refs RefMap, 10 metadata map:bytes",
        "SolveResponse": "1 ref string, 3 result Result",
        "Status": "1 code int32, 2 message string",
        "ReturnRequest": "1 result Result, 2 error Status",
    },
)
session = make_messages(
    "moby.session.v1",
    {
        # Strings in Go, where they need not be UTF-8. On the wire a map is a list of pairs.
        "Xattr": "1 key bytes, 2 value bytes",
        "Stat": "1 path bytes, 2 mode uint32, 3 uid uint32, 4 gid uint32, 5 size int64, "
        "6 modTime int64, 7 linkname bytes, 10 xattrs Xattr*",
        "Packet": "1 type int32, 2 stat Stat, 3 ID uint32, 4 data bytes",
        "BytesMessage": "1 data bytes",
        "CredentialsRequest": "1 Host string",
        "CredentialsResponse": "1 Username string, 2 Secret string",
        "GetSecretRequest": "1 ID string",
        "GetSecretResponse": "1 data bytes",
    },
)
content = make_messages(
    "containerd.services.content.v1",
    {
        "Info": "1 digest string, 2 size int64",
        "InfoRequest": "1 digest string",
        "InfoResponse": "1 info Info",
        "ReadContentRequest": "1 digest string, 2 offset int64, 3 size int64",
        "ReadContentResponse": "1 offset int64, 2 data bytes",
        "WriteContentRequest": "1 action int32, 2 ref string, 3 total int64, 4 expected string, "
        "5 offset int64, 6 data bytes",
        "WriteContentResponse": "1 action int32, 4 offset int64, 5 total int64, 6 digest string",
    },
)
