// dockerode, and testcontainers for Node, by groups: see test_clients.py.
"use strict";

const assert = require("node:assert/strict");
const { PassThrough } = require("node:stream");
const Docker = require("dockerode");
const { GenericContainer, Network, Wait } = require("testcontainers");

const docker = new Docker();
const image = "busybox:latest";

function sleeper(more = {}) {
  const config = { Image: image, Cmd: ["sleep", "600"], StopSignal: "SIGKILL", ...more };
  return docker.createContainer(config);
}

function text(stream) {
  return new Promise((resolve, reject) => {
    let gathered = "";
    stream.on("data", (piece) => (gathered += piece));
    stream.on("end", () => resolve(gathered));
    stream.on("error", reject);
  });
}

/** The status with which a call is refused; 0 if it is not. */
async function status(call) {
  try {
    await call();
  } catch (error) {
    return error.statusCode;
  }
  return 0;
}

async function run() {
  const [out, err] = [new PassThrough(), new PassThrough()];
  const texts = [text(out), text(err)];
  const script = "echo out; echo err >&2; exit 3";
  const [end, box] = await docker.run(image, ["sh", "-c", script], [out, err], { Tty: false });
  out.end();
  err.end();
  assert.equal(end.StatusCode, 3);
  assert.deepEqual(await Promise.all(texts), ["out\n", "err\n"]);
  await box.remove();
}

async function exec() {
  const box = await sleeper();
  await box.start();
  for (const hijack of [false, true]) {
    const made = await box.exec({
      Cmd: hijack ? ["cat"] : ["echo", "out"],
      AttachStdin: hijack,
      AttachStdout: true,
      AttachStderr: true,
    });
    const stream = await made.start({ hijack, stdin: hijack });
    const out = new PassThrough();
    const said = text(out);
    docker.modem.demuxStream(stream, out, out);
    stream.on("end", () => out.end());
    if (hijack) stream.end("out\n");
    assert.equal(await said, "out\n");
    assert.equal((await made.inspect()).ExitCode, 0);
  }
  const shell = { Cmd: ["sh"], AttachStdin: true, AttachStdout: true, Tty: true };
  const made = await box.exec(shell);
  const stream = await made.start({ hijack: true, stdin: true, Tty: true });
  await made.resize({ h: 30, w: 100 }); // before the process is there, or after
  const said = text(stream);
  stream.write("stty size; exit\n");
  assert.match(await said, /30 100/);
  await box.remove({ force: true });
}

async function lives() {
  const box = await sleeper({ name: "node1" });
  await box.start();
  assert.ok((await box.stats({ stream: false })).memory_stats.usage > 0);
  await box.putArchive(await box.getArchive({ path: "/bin" }), { path: "/tmp" });
  assert.ok((await box.changes()).length > 0);
  assert.equal((await box.logs({ stdout: true, stderr: true })).length, 0);
  const attached = await box.attach({ stream: true, stdout: true });
  await box.kill();
  await text(attached);
  assert.equal((await box.wait()).StatusCode, 137);
  await box.update({ Memory: 64 << 20, MemorySwap: -1 });
  await box.rename({ name: "node2" });
  await box.remove({ v: true });
  assert.equal(await status(() => box.inspect()), 404);
}

async function images() {
  await docker.getImage(image).tag({ repo: "node/app", tag: "1" });
  const tagged = docker.getImage("node/app:1");
  assert.ok((await tagged.history()).length > 0);
  await docker.loadImage(await tagged.get());
  assert.equal((await docker.listImages({ filters: { reference: ["node/*"] } })).length, 1);
  await tagged.remove();
  assert.equal(await status(() => tagged.inspect()), 404);
  await docker.pruneImages();
}

async function host() {
  const network = await docker.createNetwork({ Name: "node", CheckDuplicate: true });
  const box = await sleeper();
  await network.connect({ Container: box.id, EndpointConfig: { Aliases: ["x"] } });
  await network.disconnect({ Container: box.id });
  await box.remove();
  await network.remove();
  const volume = await docker.createVolume({ Name: "node" });
  assert.equal((await volume.inspect()).Driver, "local");
  await volume.remove();
  assert.ok((await docker.info()).NCPU > 0);
  assert.ok((await docker.df()).LayersSize >= 0);
  assert.equal(String(await docker.ping()), "OK");
  const until = Math.ceil(Date.now() / 1000);
  assert.match(await text(await docker.getEvents({ since: 1, until })), /"create"/);
}

async function testcontainers() {
  const network = await new Network().start();
  const serve = "echo It works. > /tmp/index.html; httpd -p 80 -h /tmp; echo ready; exec sleep 600";
  const box = await new GenericContainer(image)
    .withCommand(["sh", "-c", serve])
    .withExposedPorts(80)
    .withNetwork(network)
    .withNetworkAliases("web")
    .withCopyContentToContainer([{ content: "copied", target: "/copied" }])
    .withTmpFs({ "/scratch": "rw" })
    .withResourcesQuota({ memory: 0.1, cpu: 1 })
    .withHealthCheck({ test: ["CMD", "true"], interval: 200, timeout: 30000, retries: 3 })
    .withWaitStrategy(
      Wait.forAll([Wait.forLogMessage("ready"), Wait.forHealthCheck(), Wait.forHttp("/", 80)]),
    )
    .start();
  const reply = await fetch(`http://${box.getHost()}:${box.getMappedPort(80)}/`);
  assert.equal(await reply.text(), "It works.\n");
  assert.equal((await box.exec(["cat", "/copied"])).output, "copied");
  const idle = new GenericContainer(image).withCommand(["sleep", "600"]).withNetwork(network);
  const other = await idle.start();
  assert.equal((await other.exec(["wget", "-qO-", "http://web/"])).output, "It works.\n");
  await other.stop({ timeout: 0 });
  await box.stop({ timeout: 0 });
  await network.stop();
}

async function swarm() {
  await docker.swarmInit({ ListenAddr: "0.0.0.0:2377", AdvertiseAddr: "eth0" });
  assert.ok((await docker.swarmInspect()).ID);
  const service = await docker.createService({
    Name: "node",
    TaskTemplate: { ContainerSpec: { Image: image, Command: ["sleep", "600"] } },
    Mode: { Replicated: { Replicas: 1 } },
  });
  const { Spec, Version } = await service.inspect();
  await service.update({ ...Spec, version: Version.Index, Labels: { a: "b" } });
  assert.deepEqual((await service.inspect()).Spec.Labels, { a: "b" });
  assert.ok(Array.isArray(await docker.listTasks({ filters: { service: ["node"] } })));
  assert.equal((await docker.listNodes()).length, 1);
  await service.remove();
  await docker.swarmLeave({ force: true });
}

async function main() {
  let failed = 0;
  for (const group of [run, exec, lives, images, host, testcontainers, swarm]) {
    const began = Date.now();
    try {
      await group();
    } catch (error) {
      failed = 1;
      console.log(`-- ${group.name}\n${error.stack}`);
      for (const { Id } of await docker.listContainers({ all: true }))
        await docker.getContainer(Id).remove({ force: true });
    }
    console.error(`${group.name}: ${(Date.now() - began) / 1000} s`);
  }
  process.exit(failed);
}

main();
