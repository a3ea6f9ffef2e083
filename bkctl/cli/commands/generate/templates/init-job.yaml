spec:
  backoffLimit: 100
  # Removes a Job that cannot finish, such as one with a wrong image. Applying the file again starts a new one.
  activeDeadlineSeconds: 21600
  ttlSecondsAfterFinished: 30
  template:
    spec:
      restartPolicy: OnFailure
      serviceAccountName: bookkeeper-init
      securityContext: {runAsNonRoot: true, runAsUser: 10000, seccompProfile: {type: RuntimeDefault}}
      initContainers:
        - name: token
          image: @{image}
          imagePullPolicy: IfNotPresent
          command:
            - python
            - -c
            - |
@{script}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers:
        - name: init
          image: @{image}
          imagePullPolicy: IfNotPresent
          args: [cluster, init]
          env:
            - name: BKCTL_METADATA_URI
              valueFrom: {configMapKeyRef: {name: bookkeeper, key: metadata-uri}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
