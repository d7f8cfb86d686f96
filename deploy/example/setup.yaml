# Runs once: creates the database `shop`. A pod cannot do that when it starts, because it cannot tell its first start
# from one after the loss of its volume.
apiVersion: batch/v1
kind: Job
metadata: {name: mysql-setup}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: setup
          image: mysql:8.4
          env:
            - {name: MYSQL_PWD, valueFrom: {secretKeyRef: {name: mysql, key: root}}}
            - {name: APP_PASSWORD, valueFrom: {secretKeyRef: {name: mysql, key: app}}}
          resources: {requests: {cpu: 10m, memory: 32Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command:
            - bash
            - -ec
            - |
              on() { mysql --user=root --connect-timeout=2 --skip-column-names --host="$@"; }
              until [ "$(on orders-source -e 'SELECT @@read_only')" = 0 ]; do sleep 1; done
              history=$(on orders-source -e 'SELECT @@gtid_executed')
              [ -z "$history" ] || exit 0  # a source with transactions is set up already

              on orders-source <<END
              CREATE DATABASE shop;
              CREATE TABLE shop.products (id INT PRIMARY KEY, name VARCHAR(40), price DECIMAL(8, 2));
              CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, product INT, amount INT);
              CREATE TABLE shop.cards (id INT AUTO_INCREMENT PRIMARY KEY, number CHAR(16));
              INSERT INTO shop.products VALUES (1, 'tea', 3.50), (2, 'coffee', 4.20), (3, 'cocoa', 3.90);
              INSERT INTO shop.orders (product, amount) VALUES (1, 2), (2, 1), (3, 5);
              CREATE USER app IDENTIFIED BY '$APP_PASSWORD';
              GRANT ALL ON shop.* TO app;
              END
