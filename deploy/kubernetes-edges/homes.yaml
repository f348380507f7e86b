# Gives the nodes a port for edges.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: riverbus
spec:
  template:
    spec:
      containers:
        - name: riverbus
          env:
            - {name: RIVERBUS_GATEWAY_LISTEN, value: "0.0.0.0:7480"}
            - {name: RIVERBUS_GATEWAY_SECRET_FILE, value: /edges/secret}
            - {name: RIVERBUS_GATEWAY_TLS_CERT, value: /gateway-tls/tls.crt}
            - {name: RIVERBUS_GATEWAY_TLS_KEY, value: /gateway-tls/tls.key}
          ports:
            - {name: gateway, containerPort: 7480}
          volumeMounts:
            - {name: edges, mountPath: /edges, readOnly: true}
            - {name: gateway-tls, mountPath: /gateway-tls, readOnly: true}
      volumes:
        - name: edges
          secret: {secretName: riverbus-edge, defaultMode: 0440}
        - name: gateway-tls # a certificate for the names in RIVERBUS_GATEWAY_HOMES of edges.yaml
          secret: {secretName: riverbus-gateway-tls, defaultMode: 0440}
