<?xml version="1.0" encoding="UTF-8"?>
<!-- Dependencies only: a released Apache Pulsar broker and its client, with the BookKeeper that they bring. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>bkctl</groupId>
  <artifactId>pulsar-broker</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <pulsar.version>4.2.4</pulsar.version>
  </properties>
  <!-- Pulsar's POMs name these repositories; Maven Central has all that is needed. -->
  <repositories>
    <repository><id>confluent</id><url>file:///nowhere</url><releases><enabled>false</enabled></releases><snapshots><enabled>false</enabled></snapshots></repository>
    <repository><id>maven.restlet.org</id><url>file:///nowhere</url><releases><enabled>false</enabled></releases><snapshots><enabled>false</enabled></snapshots></repository>
  </repositories>
  <dependencyManagement>
    <dependencies>
      <!-- the versions that Pulsar is released with -->
      <dependency><groupId>org.apache.pulsar</groupId><artifactId>pulsar</artifactId><version>${pulsar.version}</version><type>pom</type><scope>import</scope></dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency><groupId>org.apache.pulsar</groupId><artifactId>pulsar-broker</artifactId><version>${pulsar.version}</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
        <configuration>
          <excludeClassifiers>linux-aarch_64,osx-aarch_64,osx-x86_64,windows-x86_64</excludeClassifiers>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
