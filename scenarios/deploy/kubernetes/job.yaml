# Runs a campaign in 16 shards of 4 cores for 8 hours. Each shard stores its results on the shared volume and resumes
# from them after an eviction. A shard that found a failure is not retried.
#
# Needs Kubernetes 1.29 and a ReadWriteMany volume. Build the image as the Dockerfile here says, push it, and put its
# name below. For another number of shards, edit completions, parallelism, maxFailedIndexes and --shard. Afterwards,
# mount the volume and run `detcd-sim merge /campaign/shard-*/results.jsonl`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: detcd-campaign
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 10Gi
---
apiVersion: batch/v1
kind: Job
metadata:
  name: detcd-campaign
spec:
  completionMode: Indexed
  completions: 16
  parallelism: 16
  backoffLimitPerIndex: 20
  maxFailedIndexes: 16
  podFailurePolicy:
    rules:
      - action: FailIndex
        onExitCodes:
          operator: In
          values: [1, 2, 3, 4, 64]
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: detcd-sim
          image: detcd-sim:latest
          command: ["/bin/sh", "-c"]
          args:
            - >-
              exec detcd-sim run
              --campaign "/campaign/shard-$JOB_COMPLETION_INDEX"
              --seeds 0..1000000000
              --shard "$((JOB_COMPLETION_INDEX + 1))/16"
              --for 8h
              --jobs 4
          resources:
            requests:
              cpu: "4"
              memory: 1Gi
            limits:
              memory: 2Gi
          volumeMounts:
            - name: campaign
              mountPath: /campaign
      volumes:
        - name: campaign
          persistentVolumeClaim:
            claimName: detcd-campaign
