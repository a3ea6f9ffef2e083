<?xml version="1.0" encoding="UTF-8"?>
<!-- As pom.xml, for Pulsar 5.0. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>bkctl</groupId>
  <artifactId>pulsar-broker</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <pulsar.version>5.0.2</pulsar.version>
    <bookkeeper.version>4.18.2</bookkeeper.version>
  </properties>
  <dependencyManagement>
    <dependencies>
      <!-- Maven would choose an older version, which lacks classes that Pulsar's Jackson needs. -->
      <dependency><groupId>com.fasterxml.jackson.core</groupId><artifactId>jackson-annotations</artifactId><version>2.21</version></dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId><artifactId>pulsar-broker</artifactId><version>${pulsar.version}</version>
      <!-- Maven does not find the tests jar that DistributedLog depends on. -->
      <exclusions><exclusion><groupId>org.apache.distributedlog</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <!-- The parts of DistributedLog that the setup of a cluster needs. -->
    <dependency><groupId>org.apache.distributedlog</groupId><artifactId>distributedlog-common</artifactId><version>${bookkeeper.version}</version><exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>
    <dependency><groupId>org.apache.distributedlog</groupId><artifactId>distributedlog-core</artifactId><version>${bookkeeper.version}</version><exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>
    <dependency><groupId>org.apache.distributedlog</groupId><artifactId>distributedlog-protocol</artifactId><version>${bookkeeper.version}</version><exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>
    <dependency><groupId>org.apache.thrift</groupId><artifactId>libthrift</artifactId><version>0.23.0</version><exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>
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
