# A hub and two workers. The image needs peercore[cli], and your module of tasks as `jobs` in its working directory.
# A worker keeps nothing, and joins with the ticket at each start.
#
#   docker compose up -d hub
#   ticket=$(docker compose exec -T hub python -m peercore mesh invite --uses unlimited --ttl inf)
#   (umask 077; echo "PEERCORE_TICKET=$ticket" >>.env)
#   docker compose up -d
#
# Then take --create out, so that a missing volume is an error and not a new mesh.
services:
  hub:
    image: ${IMAGE:-my-agents}
    # Compose signals containers one by one. With --grace, the hub also waits for workers that are signalled after it.
    command: >-
      python -m peercore mesh up --create --name hub --hub --grace 40
      --listen tcp://0.0.0.0:7400 --advertise tcp://hub:7400
    environment:
      PEERCORE_HOME: /state
    volumes:
      - hub:/state
    ports:
      - "7400:7400"
    stop_grace_period: 90s  # over twice --grace, which applies again to the handover of retained messages
    restart: unless-stopped

  worker:
    image: ${IMAGE:-my-agents}
    command: python -m peercore mesh worker jobs --ephemeral --name worker
    environment:
      PEERCORE_TICKET: ${PEERCORE_TICKET:-}
    depends_on:
      - hub
    deploy:
      replicas: 2
    stop_grace_period: 90s  # over twice --grace, which is 30 s
    restart: unless-stopped

volumes:
  hub:
