import { Signpost } from "lucide-preact";
import { now, useLive, useServices } from "../api/live.ts";
import type { FloatingIp, Proxy as Ingress, Port, Service } from "../api/types.ts";
import {
  Badge,
  Copyable,
  Empty,
  Loaded,
  Message,
  Notice,
  Page,
  Section,
  Time,
} from "../components/basics.tsx";
import { type Column, Table } from "../components/Table.tsx";
import { NodeLink, OwnConditions, Replicas, ServiceLink } from "../components/tables.tsx";
import { capitalized } from "../lib/format.ts";
import { link } from "../lib/links.ts";
import { routesOf } from "../lib/swarm.ts";

const TARGET: Column<{ service: Service }>[] = [
  {
    title: "Service",
    value: ({ service }) => service.Spec.Name,
    cell: ({ service }) => <ServiceLink name={service.Spec.Name} />,
  },
  {
    title: "Tasks",
    value: ({ service }) => service.ServiceStatus.RunningTasks,
    cell: ({ service }) => <Replicas services={[service]} />,
  },
];

export function Routes() {
  const services = useServices();
  return (
    <Page title="Routes" subtitle="How clients reach the services.">
      <OwnConditions view={link("routes")} />
      <Section title="HTTP routes">
        <Loaded from={services}>{(all) => <HttpRoutes services={all} />}</Loaded>
      </Section>
      <Section title="Published ports">
        <Loaded from={services}>{(all) => <Ports services={all} />}</Loaded>
      </Section>
      <Section title="Floating IPs">
        <FloatingIps />
      </Section>
    </Page>
  );
}

function HttpRoutes({ services }: { services: Service[] }) {
  const ingress = useLive<Ingress>("/swarmlet/proxies/ingress", { watched: true, every: 15 }).data;
  const routes = services.flatMap(routesOf);
  if (!routes.length) {
    return (
      <Empty icon={Signpost} title="No routes yet">
        <p>A route sends the requests for a host name to a service:</p>
        <Copyable text="swarmlet service update --route-add shop.example.com:8080 web" />
      </Empty>
    );
  }
  return (
    <>
      {ingress?.Nodes.filter((node) => node.Error).map((node) => (
        <Notice key={node.Name} tone="warning">
          <Message text={`the ingress does not serve on ${node.Name}: ${node.Error}`} />
        </Notice>
      ))}
      <Table
        label="routes"
        rows={routes}
        rowKey={(one) => `${one.service.ID} ${one.host} ${one.path}`}
        isSearchable
        columns={[
          { title: "Host", value: (one) => one.host || "Any host" },
          { title: "Path", value: (one) => one.path, look: "mono" },
          ...TARGET,
          { title: "Port", value: (one) => one.port },
          {
            title: "Certificate",
            rank: (one) => Date.parse(ingress?.ValidUntil?.[one.host] ?? "1970"),
            cell: (one) => ingress?.Enabled && <Certificate host={one.host} ingress={ingress} />,
          },
          { title: "Options", value: (one) => one.options.join(" "), look: "mono" },
        ]}
      />
    </>
  );
}

function Certificate({ host, ingress }: { host: string; ingress: Ingress }) {
  const [end, order] = [
    ingress.ValidUntil?.[host],
    ingress.Certificates?.find((one) => one.Host === host),
  ];
  if (end && Date.parse(end) < now.value) return <Badge tone="critical" label="Expired" />;
  if (order?.Error) return <Badge tone="warning" label="Cannot be ordered" />;
  if (!end) return order ? <Badge tone="busy" label="Being ordered" /> : <>None</>;
  return (
    <>
      Expires <Time at={end} />
    </>
  );
}

function answersOn(port: Port, service: Service): string {
  const nodes = port.PublishMode === "host" ? "The nodes of its tasks" : "All nodes";
  const limits = (service.Spec.Swarmlet?.Ports ?? [])
    .filter((one) => one.Target === port.TargetPort && one.Protocol === port.Protocol)
    .filter((one) => !one.Published || one.Published === port.PublishedPort)
    .map((one) =>
      [one.IP, one.Interface && `the interface ${one.Interface}`].filter(Boolean).join(" of "),
    );
  return limits.length ? `Only ${limits.join(" and ")}` : nodes;
}

function Ports({ services }: { services: Service[] }) {
  const ports = services.flatMap(
    (service) => service.Endpoint.Ports?.map((port) => ({ ...port, service })) ?? [],
  );
  return (
    <Table
      label="published ports"
      rows={ports}
      rowKey={(one) => `${one.service.ID} ${one.PublishedPort} ${one.TargetPort} ${one.Protocol}`}
      columns={[
        { title: "Port", value: (one) => `${one.PublishedPort ?? "any"}/${one.Protocol}` },
        {
          title: "Answers on",
          value: (one) => answersOn(one, one.service),
        },
        ...TARGET,
        { title: "Target port", value: (one) => one.TargetPort },
      ]}
    />
  );
}

function FloatingIps() {
  return (
    <Loaded from={useLive<FloatingIp[]>("/swarmlet/floating-ips", { watched: true, every: 5 })}>
      {(addresses) => (
        <Table
          label="floating IPs"
          rows={addresses}
          rowKey={(one) => one.Address}
          columns={[
            { title: "Address", value: (one) => one.Address },
            {
              title: "State",
              value: (one) => one.State,
              cell: (one) => (
                <Badge
                  tone={one.Conflict ? "warning" : one.Holder ? "good" : "critical"}
                  label={one.Conflict ? "Conflict" : capitalized(one.State)}
                />
              ),
            },
            {
              title: "Node",
              value: (one) => one.Holder?.Name ?? "",
              cell: (one) => one.Holder && <NodeLink name={one.Holder.Name} />,
            },
          ]}
        />
      )}
    </Loaded>
  );
}
