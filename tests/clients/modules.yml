# The modules and plugins of community.docker that playbook.yml leaves out. Each play stands alone: --tags takes one.
# What changes something is done twice: the first time it must, the second time it may not.
- name: images
  hosts: localhost
  gather_facts: false
  tags: images
  tasks:
    - <<: &twice
        loop: [1, 2]
        register: made
        failed_when: made is failed or (made is changed) != (item == 1)
      community.docker.docker_image_tag: {name: busybox, repository: ["localhost/b:1"]}
    - {<<: *twice, community.docker.docker_image_export: {name: "localhost/b:1", path: ~/b.tar}}
    - {<<: *twice, community.docker.docker_image_remove: {name: "localhost/b:1"}}
    - {community.docker.docker_image_load: {path: ~/b.tar}, register: loaded}
    - {community.docker.docker_image_info: {name: ["localhost/b:1", "localhost/none"]}, register: found}
    - assert:
        that:
          - loaded.image_names == ['localhost/b:1']
          - found.images | map(attribute='Id') | list == [loaded.images[0].Id]

- name: registry
  hosts: localhost
  gather_facts: false
  tags: registry
  vars:
    registry: "{{ lookup('env', 'REGISTRY') }}"
    image: &image {name: "{{ registry }}/b", tag: "1"}
  tasks:
    - raw: docker tag busybox {{ registry }}/b:1
    - community.docker.docker_login: {registry_url: "{{ registry }}", username: max, password: wrong}
      register: wrong
      failed_when: "'401' not in wrong.msg | default('')"
    - <<: *twice
      community.docker.docker_login: {registry_url: "{{ registry }}", username: max, password: hunter2}
    - {<<: *twice, community.docker.docker_image_push: *image}
    - raw: docker rmi {{ registry }}/b:1
    - {<<: *twice, community.docker.docker_image_pull: *image}
    - {<<: *twice, community.docker.docker_login: {registry_url: "{{ registry }}", state: absent}}

- name: builds
  hosts: localhost
  gather_facts: false
  tags: builds
  tasks:
    - raw: mkdir ~/context && printf 'FROM busybox\nARG A\nRUN echo $A > /a\n' > ~/context/Dockerfile
    - <<: *twice
      community.docker.docker_image_build:
        name: localhost/new
        path: ~/context
        args: {A: new}
        labels: {a: b}
        etc_hosts: {some: 192.0.2.7}
        shm_size: 8M
        secrets: [{id: word, type: value, value: hush}]
    - <<: *twice
      community.docker.docker_image:
        name: localhost:5000/old
        source: build
        build: {path: ~/context, args: {A: old}, container_limits: {memory: 64M}, network: none}
        archive_path: ~/old.tar
    - {raw: "for one in localhost/new localhost:5000/old; do docker run --rm $one cat /a; done", register: said}
    # Never "changed": the module looks for layers that are sent, and the node's registry has the node's.
    - community.docker.docker_image: {name: "localhost:5000/old", source: local, push: true}
    - {<<: *twice, community.docker.docker_image: {name: "localhost:5000/old", state: absent}}
    - {<<: *twice, community.docker.docker_image: {name: "localhost:5000/old", source: pull}}
    - assert: {that: "said.stdout_lines == ['new', 'old']"}

- name: facts
  hosts: localhost
  gather_facts: false
  tags: facts
  tasks:
    - {<<: *twice, community.docker.docker_volume: {name: seen, labels: {a: b}}}
    - raw: >-
        docker network create seen && docker context create seen --docker host=$DOCKER_HOST &&
        docker run -d --name seen --network seen -v seen:/seen busybox sleep 1000
    - {community.docker.docker_container_info: {name: seen}, register: box}
    - {community.docker.docker_network_info: {name: seen}, register: net}
    - {community.docker.docker_volume_info: {name: seen}, register: vol}
    - {community.docker.docker_volume_info: {name: none}, register: missing}
    - {community.docker.docker_context_info: {name: seen}, register: context}
    - {community.docker.docker_plugin: {plugin_name: localhost/none, state: absent}, register: plugin}
    - raw: docker rm -f seen
    - <<: *twice
      community.docker.docker_prune:
        {networks: true, containers: true, images: true, builder_cache: true, volumes: true, volumes_filters: {all: true}}
    - assert:
        that:
          - box.container.State.Running
          - net.network.Containers | list == [box.container.Id]
          - vol.volume.Mountpoint == box.container.Mounts[0].Source
          - not missing.exists
          - context.contexts[0].config.docker_host == lookup('env', 'DOCKER_HOST')
          - plugin is not changed
          - "'seen' in made.results[0].networks and 'seen' in made.results[0].volumes"

- name: compose
  hosts: localhost
  gather_facts: false
  tags: compose
  vars:
    project: &project
      project_name: shop
      definition:
        services: {web: {image: "localhost:5000/web:1", command: sleep 1000, stop_signal: KILL, volumes: ["data:/data"]}}
        volumes: {data: {}}
  tasks:
    - raw: docker tag busybox localhost:5000/web:1 && docker push localhost:5000/web:1 && docker rmi localhost:5000/web:1
    - {<<: *twice, community.docker.docker_compose_v2_pull: {<<: *project, policy: missing}}
    - {<<: *twice, community.docker.docker_compose_v2: {<<: *project, wait: true}}
    - community.docker.docker_compose_v2_exec: {<<: *project, service: web, command: tee /data/x, stdin: typed, tty: false}
    - {community.docker.docker_compose_v2_run: {<<: *project, service: web, command: cat /data/x, cleanup: true, tty: false}, register: said}
    - {<<: *twice, community.docker.docker_compose_v2: {<<: *project, state: absent, remove_volumes: true, remove_images: all}}
    - assert: {that: "said.stdout == 'typed'"}

- name: connections
  hosts: localhost
  gather_facts: false
  tags: connections
  vars: {ansible_docker_docker_host: "{{ lookup('env', 'DOCKER_HOST') }}"}
  tasks:
    # With this machine's Python, which modules need.
    - raw: >-
        docker run -d --name inside $(for one in /usr /lib /lib64; do [ ! -e $one ] || echo -v $one:$one:ro; done)
        -e PATH=/bin -p 2222:22 busybox sleep 1000
      register: started
    - raw: >-
        echo "{plugin: community.docker.docker_containers, docker_host: '$DOCKER_HOST', connection_type: ssh}" > ~/docker.yml &&
        ansible-inventory -i ~/docker.yml --list --yaml
      register: listed
    - add_host: {name: "{{ item }}", ansible_host: inside, ansible_connection: "community.docker.{{ item }}", ansible_python_interpreter: /usr/bin/python3}
      loop: [docker, docker_api]
    - {<<: *twice, delegate_to: docker, copy: {content: by the client, dest: /one}}
    - {<<: *twice, delegate_to: docker_api, copy: {content: by the API, dest: /two}}
    - {delegate_to: docker, fetch: {src: /two, dest: "{{ lookup('env', 'HOME') }}/two", flat: true}}
    - {delegate_to: docker_api, fetch: {src: /one, dest: "{{ lookup('env', 'HOME') }}/one", flat: true}}
    - {delegate_to: docker_api, community.docker.current_container_facts: {}}
    - raw: docker rm -f inside
    - assert:
        that:
          - (listed.stdout | from_yaml).all.children.ungrouped.hosts.inside.ansible_ssh_port == '2222'
          - lookup('file', '~/one', '~/two') == 'by the client,by the API'
          - ansible_facts.module_container_id == started.stdout | trim

- name: swarm
  hosts: localhost
  gather_facts: false
  tags: swarm
  tasks:
    - {<<: *twice, community.docker.docker_swarm: {advertise_addr: eth0, task_history_retention_limit: 3, labels: {a: b}}}
    - {<<: *twice, community.docker.docker_swarm: {snapshot_interval: 5000, autolock_managers: true}}
    - {<<: *twice, community.docker.docker_node: {hostname: h1, labels: {c: d}, availability: pause}}
    - {community.docker.docker_node_info: {self: true}, register: own}
    - {community.docker.docker_swarm_info: {nodes: true, services: true, tasks: true, unlock_key: true}, register: swarm}
    - raw: >-
        echo "{plugin: community.docker.docker_swarm, docker_host: '$DOCKER_HOST'}" > ~/docker_swarm.yml &&
        ansible-inventory -i ~/docker_swarm.yml --list --yaml
      register: listed
    - {<<: *twice, community.docker.docker_swarm: {state: absent, force: true}}
    - assert:
        that:
          - "own.nodes[0].Spec.Labels == {'c': 'd'} and own.nodes[0].Spec.Availability == 'pause'"
          - swarm.swarm_unlock_key is string and swarm.nodes[0].ManagerStatus == 'Leader'
          - (listed.stdout | from_yaml).all.children.leader.hosts | list == [own.nodes[0].ID]

- name: payloads
  hosts: localhost
  gather_facts: false
  tags: payloads
  tasks:
    - raw: docker swarm init --advertise-addr eth0
    - {<<: *twice, community.docker.docker_secret: {name: word, data: hush, labels: {a: b}}}
    - {<<: *twice, community.docker.docker_secret: {name: word, data: other}}
    - {<<: *twice, community.docker.docker_config: {name: motto, data: onward, rolling_versions: true, template_driver: golang}}
    - {<<: *twice, community.docker.docker_config: {name: motto, state: absent, rolling_versions: true}}
    - raw: docker swarm leave --force

- name: stacks
  hosts: localhost
  gather_facts: false
  tags: stacks
  tasks:
    - raw: docker swarm init --advertise-addr eth0
    - <<: *twice
      community.docker.docker_stack:
        name: shop
        resolve_image: never
        prune: true
        compose:
          - version: "3.8"
            services: {web: {image: busybox, command: sleep 1000, stop_grace_period: 0s, ports: ["8089:80"]}}
    - {community.docker.docker_stack_info: {}, register: stacks}
    - {community.docker.docker_stack_task_info: {name: shop}, register: tasks, until: tasks.results | length > 0, retries: 100, delay: 1}
    - {community.docker.docker_swarm_service_info: {name: shop_web}, register: web}
    - {community.docker.docker_swarm_info: {services: true, tasks: true}, register: swarm}
    - {<<: *twice, community.docker.docker_stack: {name: shop, state: absent}}
    - raw: docker swarm leave --force
    - assert:
        that:
          - stacks.results | map(attribute='Name') | list == ['shop']
          - tasks.results[0].Name == 'shop_web.1'
          - web.service.Endpoint.Ports[0].PublishedPort == 8089
          - swarm.services[0].Name == 'shop_web' and swarm.tasks != []
